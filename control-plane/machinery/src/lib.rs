//! api-machinery: the building blocks of the Kubernetes API, as pure data and functions.
//!
//! It has kinds, discovery, errors, selectors, quantities, names, tables and schemas. Nothing here does I/O or reads a clock, and only
//! [`new_uid`] draws a random number: every other changing input is passed in. It must not depend on the store, HTTP libraries or its
//! callers.
//!
//! Upstream: `staging/src/k8s.io/apimachinery`.

mod apply;
mod columns;
mod default_class;
mod discovery;
mod internal;
mod intstr;
mod kind;
mod kinds;
mod lookup;
mod meta;
mod names;
mod nesting;
mod openapi;
mod patch;
mod pod_references;
mod protobuf;
mod response;
pub mod scan;
mod schema;
mod selector;
mod status;
mod strategic_merge;
mod table;
mod time;
mod uid;
pub mod versions;

pub use apply::{
    ApplyError, BuiltInType, Conflict, FieldManager, FieldSet, Node, ObjectType, OtherVersion, PathElement, Scalar,
    ScaleHandler, Shape, TypeRef, Versions, apply, keyed_element, managed_fields_after_create,
    managed_fields_after_update, merge_configuration, reset_fields, set_element, update_managed_fields,
};
pub use columns::ColumnSet;
pub use component_helpers::{
    DurationError, Quantity, QuantityError, QuantityFormat, Schedule, ScheduleError, canonical_quantity,
    format_duration, is_time_zone, parse_bool, parse_duration, query_bool,
};
pub use default_class::{DEFAULT_STORAGE_CLASS_MARKS, choose_default_class, default_class, is_default_storage_class};
pub use discovery::{
    ApiGroup, ApiGroupDiscoveryList, ApiGroupList, ApiResourceList, ApiVersions, aggregated_api, aggregated_apis,
    api_group, api_group_list, api_resource_list, api_versions, storage_version_hash,
};
pub use internal::{InternalTypes, as_internal, internal_diff, is_internal_type};
pub use intstr::{IntOrString, IntOrStringError};
pub use kind::{
    FieldRef, FieldSelectorErrors, Kind, KindConflict, KindTable, STORAGE_ROOT, SelectableField, Subresource, Text,
    Verb, Verbs, group_version, version_priority,
};
pub use lookup::{any_value, member, member_mut, same, same_option};
pub use meta::{
    NameOf, ObjectExt, ObjectMutExt, OwnerReference, PartialMeta, PartialObject, Str, TOTAL_ANNOTATION_SIZE_LIMIT,
    controller_of, deployer_of, parse_resource_version, validate_known_finalizers, validate_meta_create,
    validate_meta_update,
};
pub use names::{
    GENERATED_SUFFIX_LENGTH, MAX_GENERATED_BASE_LENGTH, MAX_LABEL_LENGTH, MAX_SUBDOMAIN_LENGTH, config_map_key_errors,
    dns_1035_label_errors, dns_label_errors, dns_subdomain_errors, env_var_name_errors, generate_name,
    http_header_name_errors, label_value_errors, path_segment_errors, port_name_errors, port_number_errors,
    qualified_name_errors, underscored_subdomain_errors, wildcard_subdomain_errors,
};
pub use nesting::MAX_VALUES;
pub use openapi::{CustomKind, custom_definition_name, field_description, write_custom_openapi_v3};
pub use openapi::{OpenApiParts, openapi_v2, openapi_v2_protobuf, openapi_v3_hash, openapi_v3_index, write_openapi_v3};
pub use patch::{JsonPatch, MAX_JSON_PATCH_OPERATIONS, PatchError, apply_merge_patch};
pub use pod_references::{
    MIRROR_ANNOTATION, is_ephemeral_claim, is_mirror, pod_names, pod_references, volume_names_secret,
};
pub use protobuf::{
    PROTOBUF_LIST_TAIL, PROTOBUF_MAGIC, PROTOBUF_MEDIA_TYPE, ProtobufError, ProtobufObject, decode_protobuf,
    is_protobuf, protobuf_event, protobuf_item_head_length, protobuf_list_head, protobuf_metadata,
    put_protobuf_item_head,
};
pub use response::{ListResponse, ResponseError, decode_response, parse_response};
pub use schema::{
    DecodeError, Definition, DefinitionForm, DefinitionKind, EmptyField, Field, Form, List, ListId, ListType, Map,
    MapId, MapType, ParsedJson, Reference, References, Referent, Schema, StrictError, SyntaxError, TimeError, Type,
    TypeId, apply_defaults, decode, decode_reporting_empty, forget_empty_lists, in_document_order, parse_json,
    parse_stored, parse_time, strict_decoding_message, value_name,
};
pub use selector::{
    FieldMatcher, FieldSelector, FieldTerm, LabelLookup, LabelSelector, Operator, Requirement, SelectorError,
};
pub use status::{
    DeniedRequest, FieldError, FieldErrorType, FieldErrors, FieldPath, OBJECT_MODIFIED, Reason, ShownValue, Status,
    StatusCause, StatusDetails, StatusResult, aggregate_message, go_json, go_quote,
};
pub use strategic_merge::{StrategicMergeError, go_value, strategic_merge};
pub use table::{
    Column, IncludeObject, ListMeta, META_V1, ShardInfo, Table, TableRow, columns_of, partial_object_metadata,
    pod_columns, scale_columns,
};
pub use time::{SignedDuration, Timestamp, format_micro_time, format_time, human_duration, human_seconds};
pub use uid::new_uid;
