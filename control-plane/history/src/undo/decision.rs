//! What an undo has decided for one object, and the request that carries it out.

use api_machinery::{Reason, Status};
use features::Features;
use http::Method;
use serde_json::Value;

use super::{kinds, objects};
use crate::api::{Effect, Step};
use crate::caller::Caller;
use crate::journal::Entry;

#[derive(Clone)]
pub(super) struct Decision {
    pub effect: Effect,
    pub note: String,
    pub held_back: bool,
    /// The body of the API request that carries out the decision.
    pub body: Value,
    pub marks: api_server::Undo,
}

impl Decision {
    pub fn new(effect: Effect, note: impl Into<String>) -> Self {
        Self { effect, note: note.into(), held_back: false, body: Value::Null, marks: api_server::Undo::default() }
    }

    /// Creates a decision to write `body`. The object keeps the field managers in the `managedFields` of `body`, so that their next apply
    /// causes no conflict.
    pub fn write(effect: Effect, body: Value) -> Self {
        let marks = api_server::Undo { keeps_managers: true, ..Default::default() };
        Self { effect, note: String::new(), held_back: false, body, marks }
    }

    /// Creates a decision to skip a write that the user has asked for.
    pub fn held_back(note: impl Into<String>) -> Self {
        Self { held_back: true, ..Self::new(Effect::Skip, note) }
    }

    pub fn unchanged() -> Self {
        Self::new(Effect::Unchanged, "")
    }

    pub fn unreadable() -> Self {
        Self::new(Effect::Conflict, "its earlier state cannot be read from the history")
    }

    pub fn noted(self, note: impl Into<String>) -> Self {
        Self { note: note.into(), ..self }
    }

    pub fn also_noted(self, more: &str) -> Self {
        let note = match self.note.as_str() {
            "" => more.to_owned(),
            earlier => format!("{earlier}; {more}"),
        };
        self.noted(note)
    }

    /// Turns a decision to write an object into a conflict if the API would drop some of its fields, unless `overwrite` is set. `lost`
    /// names those fields, which the cluster's Kubernetes version or feature gates do not support.
    pub fn losing(self, lost: &[String], overwrite: bool, features: Features) -> Self {
        if lost.is_empty() || !self.effect.writes() {
            return self;
        }
        let lacks = format!("Kubernetes {features} lacks {}", lost.join(", "));
        if !overwrite {
            let note = format!("{lacks}; --overwrite writes the object without that");
            return Self::new(Effect::Conflict, note);
        }
        self.also_noted(&lacks)
    }

    pub fn step(self, entry: &Entry) -> Step {
        Step {
            effect: self.effect,
            namespace: entry.change.namespace.clone(),
            object: entry.change.object(),
            note: self.note,
            held_back: self.held_back,
            failure: None,
        }
    }

    /// Describes the API request that carries out this decision of an undo. Returns its HTTP method, its verb for authorization, and the
    /// object name for its URL, which is empty for a create. Returns `None` if the decision writes nothing.
    fn request<'e>(&self, entry: &'e Entry) -> Option<(Method, &'static str, &'e str)> {
        let name = entry.change.name.as_str();
        match self.effect {
            Effect::Restore => Some((Method::POST, "create", "")),
            Effect::Delete => Some((Method::DELETE, "delete", name)),
            effect => effect.writes().then_some((Method::PUT, "update", name)),
        }
    }

    /// Checks that the caller is authorized for the API request that would carry out this step of an undo, so that the undo's plan shows a
    /// missing permission before anything is written. Returns this decision unchanged if the caller is authorized, and otherwise a conflict
    /// or a skip. The request is authorized again when it is sent.
    pub async fn authorized(self, caller: &Caller<'_>, entry: &Entry) -> Self {
        let Some((_, verb, name)) = self.request(entry) else {
            return self;
        };
        let namespace = if name.is_empty() { &entry.change.namespace } else { entry.scope() };
        if caller.may(verb, entry.change.group_resource(), namespace, name).await {
            return self;
        }
        let effect = if kinds::is_rollout_history(entry) { Effect::Skip } else { Effect::Conflict };
        Self::new(effect, format!("you may not {verb} {}", entry.change.resource))
    }

    pub async fn send(self, caller: &Caller<'_>, entry: &Entry, change: u64) -> Result<(), Status> {
        if matches!(self.effect, Effect::Conflict | Effect::Wait) {
            return Err(Status::new(409, Reason::Conflict, self.note));
        }
        let Some((method, _, name)) = self.request(entry) else {
            return Ok(());
        };
        let path = objects::path(&entry.api_version, &entry.change.resource, &entry.change.namespace, name);
        let marks = api_server::Undo { change, ..self.marks };
        caller.host.write_as(caller.request, method, path, self.body.to_string().into(), marks).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn undo_that_would_drop_an_unsupported_field_reports_it_and_writes_only_with_overwrite() {
        let restore = || Decision::write(Effect::Restore, Value::Null);
        assert!(restore().losing(&[], false, Features::NEWEST).effect.writes());
        for overwrite in [false, true] {
            let decision = restore().losing(&["spec.new".to_owned()], overwrite, Features::NEWEST);
            assert_eq!(decision.effect.writes(), overwrite);
            assert!(decision.note.contains("lacks spec.new"), "{}", decision.note);
        }
    }
}
