//! Renders lists in forms that are not cached (YAML, Tables, only metadata, other versions), chunk by chunk as the client reads.

use std::sync::Arc;

use api_machinery::{
    IncludeObject, ListMeta, ObjectExt, Status, Timestamp, default_class, is_default_storage_class, scan,
};
use bytes::Bytes;
use features::KubernetesVersion;
use serde_json::{Value, json};

use super::serializer::Serializer;
use super::{metadata_only, untyped};
use crate::endpoints::negotiation::Shape;
use crate::endpoints::table::Columns;
use crate::endpoints::{Context, table};
use crate::registry::Resource;
use crate::registry::conversion::{Conversion, served_text};
use crate::storage::cache::CachedObject;
use crate::storage::codec;

/// The minimum size of each chunk of a rendered list but the last.
const PIECE_BYTES: usize = 64 << 10;
/// The total size of the objects that are read for one chunk, in bytes, after which the chunk ends even if its output is still small. This
/// matters for a Table, whose rows are much smaller than their objects.
const READ_BYTES: usize = 128 << 10;

/// The settings with which each object of a list is converted and rendered.
struct Form {
    shape: Shape,
    is_custom: bool,
    conversion: Option<Conversion>,
    columns: Columns,
    include: IncludeObject,
    now: Timestamp,
    /// The name of the StorageClass that is the effective default, if the Table must mark only that class as `(default)`. Other classes
    /// that are annotated as default then lose the mark.
    only_default: Option<String>,
}

impl Form {
    /// Appends the list's item for a stored object.
    fn write(&self, serializer: Serializer, stored: &[u8], out: &mut Vec<u8>) -> Result<(), Status> {
        let Some(served) = served_text(self.conversion.as_ref(), stored) else {
            return serializer.item(self.item(stored, self.conversion.as_ref())?, out);
        };
        let served = &served[..];
        // What the item shares with the stored object is copied as text, because parsing it would take most of the time.
        match (self.shape, self.include) {
            _ if serializer != Serializer::Compact => serializer.item(self.item(served, None)?, out)?,
            (Shape::Object, _) if self.is_custom => out.extend_from_slice(served),
            (Shape::Metadata(version), _) => write_metadata_only(served, version, out),
            (Shape::Table(version), IncludeObject::Metadata) => {
                // Only a CRD's columns can show the managed fields.
                let lean = if self.is_custom { None } else { scan::take_managed_fields(served) };
                let object = codec::decode(lean.as_ref().map_or(served, |(_, rest)| rest))?;
                serializer.item(self.row([&object, &object], version, IncludeObject::None)?, out)?;
                // The row's last field is its object.
                out.truncate(out.len() - "null}".len());
                write_metadata_only(served, version, out);
                out.push(b'}');
            }
            _ => serializer.item(self.item(served, None)?, out)?,
        }
        Ok(())
    }

    fn item(&self, stored: &[u8], conversion: Option<&Conversion>) -> Result<Value, Status> {
        let served = |mut object| {
            if let Some(conversion) = conversion {
                conversion.to_served(&mut object);
            }
            object
        };
        let stored = codec::decode(stored)?;
        Ok(match self.shape {
            Shape::Table(version) => {
                let served = conversion.map(|_| served(stored.clone()));
                self.row([&stored, served.as_ref().unwrap_or(&stored)], version, self.include)?
            }
            Shape::Metadata(version) => metadata_only(served(stored), version),
            _ if self.is_custom => served(stored),
            _ => untyped(served(stored)),
        })
    }

    fn row(&self, [stored, served]: [&Value; 2], version: &str, include: IncludeObject) -> Result<Value, Status> {
        let mut row = table::row(&self.columns, [stored, served], version, include, self.now)?;
        if let Some(default) = &self.only_default
            && default != stored.name()
        {
            row["cells"][0] = stored.name().into();
        }
        Ok(row)
    }
}

/// Appends the compact JSON of what [`metadata_only`] returns for a stored object.
fn write_metadata_only(stored: &[u8], version: &str, out: &mut Vec<u8>) {
    let metadata = scan::find(stored, &["metadata"]).unwrap_or(b"{}");
    let head = br#"{"kind":"PartialObjectMetadata","apiVersion":"meta.k8s.io/"#;
    for part in [&head[..], version.as_bytes(), br#"","metadata":"#, metadata, b"}"] {
        out.extend_from_slice(part);
    }
}

/// Returns the name of the effective default StorageClass among `objects`. Since Kubernetes 1.37, a Table marks only that class as the
/// default. Returns `None` for other kinds and for earlier versions.
fn only_default(resource: &Resource, objects: &[Arc<CachedObject>]) -> Result<Option<String>, Status> {
    let kind = &resource.kind;
    if kind.group != "storage.k8s.io"
        || kind.kind != "StorageClass"
        || !resource.features.since(KubernetesVersion::V1_37)
    {
        return Ok(None);
    }
    let mut classes: Vec<Value> = Vec::new();
    for object in objects {
        classes.push(codec::decode(&object.json())?);
    }
    Ok(default_class(&classes, is_default_storage_class).map(str::to_owned))
}

/// An iterator that renders a list chunk by chunk.
pub(super) struct ListPieces {
    serializer: Serializer,
    form: Form,
    /// The bytes of the serialized list that come before its first item.
    head: Vec<u8>,
    objects: std::iter::Peekable<std::vec::IntoIter<Arc<CachedObject>>>,
    is_first: bool,
    ended: bool,
}

impl ListPieces {
    /// Prepares the chunked rendering of a list.
    ///
    /// # Errors
    ///
    /// Returns 400 for an unknown `includeObject`.
    pub fn new(
        cx: &Context,
        serializer: Serializer,
        resource: &Resource,
        meta: &ListMeta,
        objects: Vec<Arc<CachedObject>>,
    ) -> Result<Self, Status> {
        let form = Form {
            shape: cx.accepted.shape,
            is_custom: resource.kind.is_custom(),
            conversion: resource.conversion.clone(),
            columns: Columns::of(resource),
            include: match cx.accepted.shape {
                Shape::Table(_) => table::include(&cx.query.include_object)?,
                _ => IncludeObject::default(),
            },
            now: Timestamp::now(),
            only_default: match cx.accepted.shape {
                Shape::Table(_) => only_default(resource, &objects)?,
                _ => None,
            },
        };
        let document = match form.shape {
            Shape::Table(version) => table::empty(&form.columns, meta.clone(), version)?,
            Shape::Metadata(version) => json!({
                "kind": "PartialObjectMetadataList",
                "apiVersion": format!("meta.k8s.io/{version}"),
                "metadata": meta,
                "items": [],
            }),
            _ => json!({
                "kind": resource.kind.list_kind,
                "apiVersion": resource.api_version,
                "metadata": meta,
                "items": [],
            }),
        };
        let ended = objects.is_empty();
        let head = if ended { serializer.document(&document)? } else { serializer.head(&document)? };
        Ok(Self { serializer, form, head, objects: objects.into_iter().peekable(), is_first: true, ended })
    }

    fn piece(&mut self) -> Result<Bytes, Status> {
        let mut piece = std::mem::take(&mut self.head);
        let mut read = 0;
        while piece.len() < PIECE_BYTES && read < READ_BYTES {
            let Some(object) = self.objects.next() else {
                break;
            };
            read += object.json_len();
            let json = object.json();
            if !std::mem::replace(&mut self.is_first, false) {
                piece.extend_from_slice(self.serializer.separator());
            }
            self.form.write(self.serializer, &json, &mut piece)?;
        }
        if !self.ended && self.objects.peek().is_none() {
            self.ended = true;
            piece.extend_from_slice(self.serializer.tail());
        }
        Ok(piece.into())
    }
}

impl Iterator for ListPieces {
    type Item = Result<Bytes, Status>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.ended && self.head.is_empty() {
            return None;
        }
        let piece = self.piece();
        self.ended |= piece.is_err();
        Some(piece)
    }
}
