//! api-machinery: what Kubernetes' API is made of, as pure data and functions.
//!
//! Kinds, discovery, errors, selectors, quantities, names, tables, schemas. Nothing here does I/O, reads a clock or draws a
//! random number: whatever changes is handed in. Must not know the store, HTTP libraries or who calls.

mod apply;
mod columns;
mod cron;
mod discovery;
mod duration;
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
mod protobuf;
mod quantity;
mod response;
pub mod scan;
mod schema;
mod selector;
mod status;
mod strategic_merge;
mod table;
mod time;

pub use apply::{
    ApplyError, Conflict, FieldSet, Node, ObjectType, OtherVersion, PathElement, Place, Scalar,
    Shape, Versions, Writer, apply, keyed_element, merge_configuration, reset_fields, set_element,
    update_managed_fields,
};
pub use columns::ColumnSet;
pub use cron::{Schedule, ScheduleError, is_time_zone};
pub use discovery::{
    AGGREGATED_V2, AGGREGATED_V2BETA1, ApiGroup, ApiGroupDiscoveryList, ApiGroupList,
    ApiResourceList, ApiVersions, aggregated_api, aggregated_apis, api_group, api_group_list,
    api_resource_list, api_versions, storage_version_hash,
};
pub use duration::{DurationError, parse_duration};
pub use internal::{as_internal, internal_diff, is_internal_type};
pub use intstr::{IntOrString, IntOrStringError};
pub use kind::{
    FieldRef, FieldSelectorErrors, Kind, KindConflict, KindTable, STORAGE_ROOT, SelectableField,
    Subresource, Text, Verb, Verbs, group_version, version_priority,
};
pub use lookup::{member, member_mut, same};
pub use meta::{
    NameOf, ObjectExt, ObjectMutExt, OwnerReference, PartialMeta, PartialObject, Str,
    TOTAL_ANNOTATION_SIZE_LIMIT, controller_of, parse_resource_version, validate_known_finalizers,
    validate_meta_create, validate_meta_update,
};
pub use names::{
    GENERATED_SUFFIX_LENGTH, MAX_GENERATED_BASE_LENGTH, MAX_LABEL_LENGTH, MAX_SUBDOMAIN_LENGTH,
    config_map_key_errors, dns_1035_label_errors, dns_label_errors, dns_subdomain_errors,
    env_var_name_errors, generate_name, http_header_name_errors, label_value_errors,
    path_segment_errors, port_name_errors, port_number_errors, qualified_name_errors,
    underscored_subdomain_errors, wildcard_subdomain_errors,
};
pub use nesting::MAX_VALUES;
pub use openapi::{CustomKind, custom_definition_name, field_description, write_custom_openapi_v3};
pub use openapi::{
    OpenApiParts, openapi_v2, openapi_v2_protobuf, openapi_v3_hash, openapi_v3_index,
    write_openapi_v3,
};
pub use patch::{
    JsonPatch, MAX_JSON_PATCH_OPERATIONS, PatchError, apply_merge_patch, parse_merge_patch,
};
pub use protobuf::{
    PROTOBUF_LIST_TAIL, PROTOBUF_MAGIC, PROTOBUF_MEDIA_TYPE, ProtobufError, ProtobufObject,
    decode_protobuf, is_protobuf, protobuf_event, protobuf_item_head_length, protobuf_list_head,
    protobuf_metadata, put_protobuf_item_head,
};
pub use quantity::{Quantity, QuantityError, QuantityFormat, canonical_quantity};
pub use response::{ListResponse, ResponseError, decode_response, parse_response};
pub use schema::{
    DecodeError, Definition, DefinitionForm, DefinitionKind, EmptyField, Field, Form, List, ListId,
    ListType, Map, MapId, MapType, ParsedJson, Reference, References, Referent, Schema,
    StrictError, SyntaxError, TimeError, Type, TypeId, apply_defaults, decode, decode_telling,
    forget_empty_lists, in_document_order, parse_json, parse_stored, parse_time,
    strict_decoding_message, value_name,
};
pub use selector::{
    FieldMatcher, FieldSelector, FieldTerm, LabelLookup, LabelSelector, Operator, Requirement,
    SelectorError,
};
pub use status::{
    DeniedRequest, FieldError, FieldErrorType, FieldErrors, FieldPath, OBJECT_MODIFIED, Reason,
    ShownValue, Status, StatusCause, StatusDetails, StatusResult, aggregate_message, go_json,
    go_quote,
};
pub use strategic_merge::{StrategicMergeError, go_value, strategic_merge};
pub use table::{
    Column, IncludeObject, ListMeta, META_V1, Table, TableRow, columns_of, partial_object_metadata,
    scale_columns,
};
pub use time::{
    SignedDuration, Timestamp, format_duration, format_micro_time, format_time, human_duration,
    human_seconds,
};
