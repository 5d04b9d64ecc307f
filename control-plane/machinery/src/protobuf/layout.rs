//! The order of a type's fields in its protobuf message: by field number, including the embedded structs that JSON inlines.

use crate::schema::{Definition, DefinitionForm, Schema, TypeId};
use crate::versions::PerVersion;

/// The maximum number of fields that one type definition in the API schema may have.
pub(super) const FIELDS_LIMIT: usize = 64;

/// One entry in the layout of a protobuf message: a field or an embedded struct.
#[derive(Debug)]
pub(super) enum Slot {
    /// An ordinary field of the message. It holds the field's index among the fields of the type's schema definition.
    Field(u8),
    /// An embedded struct, whose fields JSON inlines into the outer struct.
    Inlined(u16, Box<[Slot]>),
}

/// The order of the fields in one definition's protobuf message, from the last field to the first.
#[derive(Debug, Default)]
pub(super) struct Layout {
    pub(super) slots: Box<[Slot]>,
    /// The type ID of `JSONSchemaProps`, if this definition is a union that holds either a JSON schema or another value, as
    /// `JSONSchemaPropsOrBool` does.
    pub(super) schema: Option<TypeId>,
}

/// Returns the layout of the type `id`. The layouts of all built-in types are computed when the first object is encoded.
pub(super) fn layout(schema: &Schema, id: TypeId) -> &'static Layout {
    static LAYOUTS: PerVersion<Box<[Layout]>> = PerVersion::new();
    let make = || {
        let all = schema.definitions();
        all.map(|(_, definition)| of(schema, definition)).collect()
    };
    &LAYOUTS.get(schema.version(), make)[id.0 as usize]
}

fn of(schema: &Schema, definition: &Definition) -> Layout {
    if definition.form == DefinitionForm::Any {
        let package = definition.name.strip_suffix(definition.short_name());
        let props = package.and_then(|p| schema.named(&format!("{p}JSONSchemaProps")));
        return Layout { schema: props, ..Layout::default() };
    }
    assert!(definition.fields.len() <= FIELDS_LIMIT, "{}", definition.name);
    let locations = definition.fields.iter().enumerate().filter_map(|(at, field)| {
        let mut location: Vec<u16> = Vec::new();
        for step in field.inlined.into_iter().flat_map(|path| path.split(',')) {
            location.push(step.rsplit_once(':')?.1.parse().ok()?);
        }
        location.push(field.number);
        // Number 0 is a struct that protobuf leaves out, or a type that has no such form.
        (!location.contains(&0)).then_some((location, at as u8))
    });
    let mut locations: Vec<(Vec<u16>, u8)> = locations.collect();
    locations.sort_by(|a, b| b.cmp(a));
    Layout { slots: slots(&locations, 0), schema: None }
}

/// Builds the layout entries of a protobuf message, one for each field or embedded struct. Each element of `locations` holds the path of
/// field numbers that leads to a field, and that field's index in the schema definition. The paths must be sorted, and must have the same
/// first `depth` numbers.
fn slots(locations: &[(Vec<u16>, u8)], depth: usize) -> Box<[Slot]> {
    let groups = locations.chunk_by(|(a, _), (b, _)| a[depth] == b[depth]);
    let slot = |group: &[(Vec<u16>, u8)]| match group {
        [(location, field)] if location.len() == depth + 1 => Slot::Field(*field),
        _ => Slot::Inlined(group[0].0[depth], slots(group, depth + 1)),
    };
    groups.map(slot).collect()
}
