//! Content negotiation: whether a client gets JSON, YAML or protobuf, and the object itself, a Table or only metadata.
//!
//! For responses without a protobuf form (Tables, aggregated discovery, custom resources), protobuf is skipped in the `Accept` list, so
//! that a client that also lists JSON gets JSON.
//!
//! Upstream: `staging/src/k8s.io/apiserver/pkg/endpoints/handlers/negotiation`.

use api_machinery::{PROTOBUF_MEDIA_TYPE, Status};
use http::HeaderMap;
use http::header::ACCEPT;

/// The serialization format of a response.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Format {
    #[default]
    Json,
    Yaml,
    Protobuf,
}

/// The representation of a response: the object itself, a Table, only metadata, or aggregated discovery.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) enum Shape {
    #[default]
    Object,
    /// The response is a `Table`, in the given version of `meta.k8s.io`.
    Table(&'static str),
    /// The response is a `PartialObjectMetadata`, or a list of them, in the given version of `meta.k8s.io`.
    Metadata(&'static str),
    /// The response is an aggregated discovery document, in the given API version.
    Discovery,
}

/// A format and representation of the response that the client accepts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Accepted {
    pub format: Format,
    pub shape: Shape,
}

/// The media types that are supported in responses and in request bodies.
const FORMATS: [&str; 3] = ["application/json", "application/yaml", PROTOBUF_MEDIA_TYPE];

/// The response formats, besides JSON and YAML, that the server can offer for a request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Offered {
    /// Whether the response can be the full objects encoded as protobuf.
    pub protobuf: bool,
    pub table: bool,
}

impl Offered {
    pub const ALL: Self = Self { protobuf: true, table: true };
}

impl Accepted {
    /// Selects the first supported form in the `Accept` header, in order of quality. Without the header, it selects JSON.
    ///
    /// # Errors
    ///
    /// Returns 406 if no accepted form is supported.
    pub fn of(headers: &HeaderMap, offered: Offered) -> Result<Self, Status> {
        let has_form = |accepted: &Self| match (accepted.format, accepted.shape) {
            (Format::Protobuf, Shape::Object) => offered.protobuf,
            (_, Shape::Table(_)) if !offered.table => false,
            (Format::Protobuf, shape) => matches!(shape, Shape::Metadata(_)),
            _ => true,
        };
        Self::first(headers, has_form).ok_or_else(|| Status::not_acceptable(&FORMATS))
    }

    /// Returns the encoding in which an error response is sent, according to the `Accept` header. Media types that ask for a Table or
    /// another converted form are ignored, because an error has no such form. The result is JSON if the client accepts no supported
    /// encoding.
    pub fn of_errors(headers: &HeaderMap) -> Format {
        let is_plain = |accepted: &Self| accepted.shape == Shape::Object;
        Self::first(headers, is_plain).unwrap_or_default().format
    }

    fn first(headers: &HeaderMap, can_be_given: impl Fn(&Self) -> bool) -> Option<Self> {
        let Some(accept) = headers.get(ACCEPT).and_then(|v| v.to_str().ok()) else {
            return Some(Self::default());
        };
        if accept == "application/json" || accept.trim().is_empty() {
            return Some(Self::default());
        }
        let mut clauses: Vec<(f32, &str)> = accept.split(',').map(|c| (quality(c), c.trim())).collect();
        clauses.sort_by(|a, b| b.0.total_cmp(&a.0));
        let mut offered = clauses.into_iter().filter_map(|(_, c)| Self::parse(c));
        offered.find(can_be_given)
    }

    fn parse(clause: &str) -> Option<Self> {
        let mut parts = clause.split(';').map(str::trim);
        let format = match parts.next()? {
            "application/json" | "*/*" | "application/*" => Format::Json,
            "application/yaml" | "text/yaml" => Format::Yaml,
            PROTOBUF_MEDIA_TYPE => Format::Protobuf,
            _ => return None,
        };
        let (mut form, mut group, mut version) = ("", "", "");
        for (key, value) in parts.filter_map(|p| p.split_once('=')) {
            match key {
                "as" => form = value,
                "g" => group = value,
                "v" => version = value,
                _ => {}
            }
        }
        let version = match version {
            "v1" => "v1",
            "v1beta1" => "v1beta1",
            "v2" => "v2",
            _ => "",
        };
        let shape = match (form, group, version) {
            ("", ..) => Shape::Object,
            ("Table", "meta.k8s.io", "v1" | "v1beta1") => Shape::Table(version),
            ("PartialObjectMetadata" | "PartialObjectMetadataList", "meta.k8s.io", "v1" | "v1beta1") => {
                Shape::Metadata(version)
            }
            ("APIGroupDiscoveryList", "apidiscovery.k8s.io", "v2") => Shape::Discovery,
            _ => return None,
        };
        Some(Self { format, shape })
    }

    pub fn is_plain(self) -> bool {
        self == Self::default()
    }
}

fn quality(clause: &str) -> f32 {
    let q = clause.split(';').filter_map(|p| p.trim().strip_prefix("q=")).next();
    q.and_then(|q| q.parse().ok()).unwrap_or(1.0)
}

/// The serialization format of a request body.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum BodyFormat {
    Json,
    Yaml,
    Protobuf,
}

/// Returns the format of a request body that holds an object.
///
/// # Errors
///
/// Returns 415 for CBOR and for unknown media types.
pub(crate) fn body_format(content_type: &str) -> Result<BodyFormat, Status> {
    match media_type(content_type) {
        "" | "application/json" | "*/*" => Ok(BodyFormat::Json),
        "application/yaml" | "text/yaml" => Ok(BodyFormat::Yaml),
        PROTOBUF_MEDIA_TYPE => Ok(BodyFormat::Protobuf),
        _ => Err(Status::unsupported_media_type(&FORMATS)),
    }
}

/// A media type without its parameters.
pub(crate) fn media_type(content_type: &str) -> &str {
    content_type.split(';').next().unwrap_or_default().trim()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check(accept: &str, is_built_in: bool, expect: Result<(Format, Shape), u16>) {
        let offered = Offered { protobuf: is_built_in, ..Offered::ALL };
        check_forms(accept, offered, expect);
    }

    fn check_forms(accept: &str, offered: Offered, expect: Result<(Format, Shape), u16>) {
        let mut headers = HeaderMap::new();
        headers.insert(ACCEPT, accept.parse().expect("header"));
        let got = Accepted::of(&headers, offered).map(|a| (a.format, a.shape)).map_err(|s| s.code);
        assert_eq!(got, expect, "{accept}");
    }

    #[test]
    fn first_supported_media_type_in_the_accept_header_wins() {
        check("application/json", true, Ok((Format::Json, Shape::Object)));
        check("application/yaml", false, Ok((Format::Yaml, Shape::Object)));
        check(
            "application/json;as=Table;v=v1;g=meta.k8s.io,application/json;as=Table;v=v1beta1;g=meta.k8s.io,application/json",
            true,
            Ok((Format::Json, Shape::Table("v1"))),
        );
        check("application/json;as=Nothing;v=v1;g=x, */*;q=0.5", true, Ok((Format::Json, Shape::Object)));
        check("text/html", true, Err(406));
    }

    #[test]
    fn table_request_for_a_kind_without_tables_falls_back_to_the_next_accepted_media_type() {
        const TABLE: &str = "application/json;as=Table;v=v1;g=meta.k8s.io";
        let offered = Offered { table: false, ..Offered::ALL };
        check_forms(TABLE, offered, Err(406));
        let or_json = format!("{TABLE},application/json");
        check_forms(&or_json, offered, Ok((Format::Json, Shape::Object)));
    }

    #[test]
    fn protobuf_is_served_only_for_responses_that_support_it() {
        const ALONE: &str = "application/vnd.kubernetes.protobuf";
        let or_json = format!("{ALONE},application/json");
        let watch = format!("{ALONE};stream=watch");
        for accept in [ALONE, &or_json, &watch] {
            check(accept, true, Ok((Format::Protobuf, Shape::Object)));
        }
        check(&or_json, false, Ok((Format::Json, Shape::Object)));
        check(ALONE, false, Err(406));
        let table = format!("{ALONE};as=Table;v=v1;g=meta.k8s.io");
        check(&table, true, Err(406));
        let metadata = format!("{ALONE};as=PartialObjectMetadata;v=v1;g=meta.k8s.io");
        for is_built_in in [true, false] {
            let expect = Ok((Format::Protobuf, Shape::Metadata("v1")));
            check(&metadata, is_built_in, expect);
        }
        let mut headers = HeaderMap::new();
        for (accept, expect) in [
            (ALONE, Format::Protobuf),
            (or_json.as_str(), Format::Protobuf),
            (metadata.as_str(), Format::Json),
            ("text/html", Format::Json),
        ] {
            headers.insert(ACCEPT, accept.parse().expect("header"));
            assert_eq!(Accepted::of_errors(&headers), expect, "{accept}");
        }
    }
}
