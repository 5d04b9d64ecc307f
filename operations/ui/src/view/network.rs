//! Joins a Service with its endpoints, and an Ingress with its Services, for display in the UI. It does no I/O.

use std::collections::{HashMap, HashSet};

use super::was_read;
use crate::row::{Level, Row, Rows, key};

pub struct Endpoints<'a> {
    rows: &'a Rows,
    /// The numbers of ready endpoints and of all endpoints, by the key of their Service.
    counts: HashMap<&'a str, (u64, u64)>,
    /// The Service ports that have an endpoint, each as the Service's key and the port's name.
    served: HashSet<(&'a str, &'a str)>,
}

impl<'a> Endpoints<'a> {
    pub fn new(rows: &'a Rows) -> Self {
        let mut counts = HashMap::<_, (u64, u64)>::new();
        let mut served = HashSet::new();
        for slice in rows.values().filter(|row| row.kind == "EndpointSlice") {
            let (ready, total) = counts.entry(slice.owner.as_str()).or_default();
            *ready += slice.fields["ready"].as_u64().unwrap_or(0);
            *total += slice.fields["total"].as_u64().unwrap_or(0);
            let ports = slice.fields["ports"].as_array().into_iter().flatten();
            served.extend(ports.filter_map(|name| Some((slice.owner.as_str(), name.as_str()?))));
        }
        Self { rows, counts, served }
    }

    fn of(&self, service: &Row) -> Option<(u64, u64)> {
        // Without a selector it may be served in another way, as the cluster DNS is.
        let expects_some = !service.text("selector").is_empty() || service.text("type") == "LoadBalancer";
        let counts = self.counts.get(&*service.key()).copied().filter(|(_, total)| *total > 0);
        counts.or(expects_some.then_some((0, 0))).filter(|_| was_read(self.rows, "EndpointSlice"))
    }

    /// Returns a named `targetPort` of the Service that none of its pods has, if there is one.
    fn missing_port(&self, service: &Row) -> Option<String> {
        let key = service.key();
        let mut targets = service.fields["namedTargetPorts"].as_object()?.iter();
        let (_, target) = targets.find(|(port, _)| !self.served.contains(&(&*key, port.as_str())))?;
        target.as_str().map(str::to_owned)
    }

    pub fn service(&self, service: Row) -> Row {
        let Some((ready, total)) = self.of(&service) else {
            return service;
        };
        let service = service.with("ready", format!("{ready}/{total}"));
        let why = match (ready, total, service.text("selector")) {
            (1.., ..) => match self.missing_port(&service) {
                Some(name) => {
                    format!("none of its pods has a port named {name}, which is its targetPort")
                }
                None => return service,
            },
            (_, 0, "") => "it has no selector and no endpoints".to_owned(),
            (_, 0, selector) => format!("no running pod matches its selector {selector}"),
            _ => "none of its endpoints is ready".to_owned(),
        };
        warn(service, "No endpoints", why)
    }

    pub fn ingress(&self, ingress: Row) -> Row {
        let names = ingress.fields["services"].as_array().filter(|_| was_read(self.rows, "Service"));
        let why = names.into_iter().flatten().find_map(|name| {
            let name = name.as_str()?;
            match self.rows.get(&*key("Service", &ingress.namespace, name)) {
                None => Some(format!("its Service {name} does not exist")),
                Some(service) => {
                    (self.of(service)?.0 == 0).then(|| format!("its Service {name} has no ready endpoints"))
                }
            }
        });
        match why {
            Some(why) => warn(ingress, "No backend", why),
            None => ingress,
        }
    }
}

fn warn(mut row: Row, status: &str, why: String) -> Row {
    if !row.needs_attention() {
        return row.status(Level::Warning, status).why(why);
    }
    row.why += &format!("; {why}");
    row
}
