//! Maps the verified claims of a token to a user, by applying `claimValidationRules`, `claimMappings` and `userValidationRules`.

use std::collections::{BTreeMap, HashSet};

use api_machinery::dns_subdomain_errors;
use config_files::{ConfigError, each, require};
use features::Features;
use serde::Deserialize;
use serde_json::{Value, json};

use super::OidcError;
use crate::UserInfo;
use crate::expression::{Expression, Variable};

const NOT_BOTH: &str = "must not be set together with expression";

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct MappingsSpec {
    username: MappingSpec,
    groups: MappingSpec,
    uid: MappingSpec,
    extra: Vec<ExtraSpec>,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MappingSpec {
    claim: String,
    prefix: Option<String>,
    expression: String,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase", deny_unknown_fields)]
struct ExtraSpec {
    key: String,
    value_expression: String,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase", deny_unknown_fields)]
pub(super) struct RuleSpec {
    claim: String,
    required_value: String,
    expression: String,
    message: String,
}

enum Mapping {
    Claim { name: String, prefix: String },
    Expression(Expression),
}

impl Mapping {
    fn new(spec: MappingSpec, features: Features) -> Result<Option<Self>, ConfigError> {
        if !spec.expression.is_empty() {
            require(spec.claim.is_empty(), "claim", NOT_BOTH)?;
            require(spec.prefix.is_none(), "prefix", NOT_BOTH)?;
            return Ok(Some(Self::Expression(Expression::new(
                "expression",
                &spec.expression,
                Variable::Claims,
                features,
            )?)));
        }
        match (spec.claim, spec.prefix) {
            (name, _) if name.is_empty() => Ok(None),
            (name, Some(prefix)) => Ok(Some(Self::Claim { name, prefix })),
            (_, None) => Err(ConfigError::field("prefix", "required with claim; write \"\" for none")),
        }
    }

    fn claim(&self) -> Option<&str> {
        match self {
            Self::Claim { name, .. } => Some(name),
            Self::Expression(_) => None,
        }
    }

    /// Applies this OIDC claim mapping to a token's `claims`. Returns the non-empty values, each with the mapping's prefix. Unless
    /// `is_list` is set, the mapped value must be a single string.
    fn values(&self, claims: &Value, is_list: bool) -> Result<Vec<String>, OidcError> {
        let (source, value, prefix) = match self {
            Self::Claim { name, prefix } => (name, claims[name].clone(), prefix.as_str()),
            Self::Expression(expression) => (&expression.text, expression.evaluate(claims)?, ""),
        };
        let values = strings(&value).filter(|_| is_list || value.is_string());
        let values = values.ok_or_else(|| OidcError::Claim(source.clone()))?.into_iter();
        Ok(values.filter(|value| !value.is_empty()).map(|value| format!("{prefix}{value}")).collect())
    }
}

/// Converts a string, a list of strings or null to a list of strings. Returns `None` for other values.
pub(super) fn strings(value: &Value) -> Option<Vec<String>> {
    match value {
        Value::Null => Some(Vec::new()),
        Value::String(one) => Some(vec![one.clone()]),
        list => Vec::deserialize(list).ok(),
    }
}

enum Rule {
    Claim { name: String, value: String },
    Expression { condition: Expression, message: String },
}

impl Rule {
    fn new(spec: RuleSpec, variable: Variable, features: Features) -> Result<Self, ConfigError> {
        if spec.expression.is_empty() && !spec.claim.is_empty() && matches!(variable, Variable::Claims) {
            require(spec.message.is_empty(), "message", "must not be set together with claim")?;
            return Ok(Self::Claim { name: spec.claim, value: spec.required_value });
        }
        let condition = Expression::condition(&spec.expression, variable, features)?;
        require(spec.claim.is_empty(), "claim", NOT_BOTH)?;
        require(spec.required_value.is_empty(), "requiredValue", NOT_BOTH)?;
        Ok(Self::Expression { condition, message: spec.message })
    }

    fn check(&self, input: &Value) -> Result<(), OidcError> {
        match self {
            Self::Claim { name, value } if input[name] != *value => Err(OidcError::RequiredClaim(name.clone())),
            Self::Expression { condition, message } if !condition.holds(input)? => {
                Err(OidcError::Rule { expression: condition.text.clone(), message: message.clone() })
            }
            _ => Ok(()),
        }
    }
}

pub(super) struct ClaimMapper {
    claim_rules: Vec<Rule>,
    username: Mapping,
    groups: Option<Mapping>,
    uid: Option<Mapping>,
    extra: Vec<(String, Mapping)>,
    user_rules: Vec<Rule>,
}

impl ClaimMapper {
    pub fn new(
        mut spec: MappingsSpec,
        claim_rules: Vec<RuleSpec>,
        user_rules: Vec<RuleSpec>,
        features: Features,
    ) -> Result<Self, ConfigError> {
        let checks_email = (claim_rules.iter().map(|rule| &rule.expression))
            .chain(spec.extra.iter().map(|extra| &extra.value_expression))
            .chain([&spec.username.expression])
            .any(|text| reads(text, "email_verified"));
        require(
            !reads(&spec.username.expression, "email") || checks_email,
            "claimMappings.username.expression",
            "uses claims.email, so add a claimValidationRule such as claims.?email_verified.orValue(true) == true",
        )?;
        require(spec.uid.prefix.is_none(), "claimMappings.uid.prefix", "unknown field")?;
        spec.uid.prefix = spec.uid.expression.is_empty().then(String::new);
        let mapping = |field: &str, spec| {
            Mapping::new(spec, features).map_err(|error| error.below(format!("claimMappings.{field}")))
        };
        let username = mapping("username", spec.username)?;
        let mut keys = HashSet::new();
        Ok(Self {
            claim_rules: each("claimValidationRules", claim_rules, |rule| Rule::new(rule, Variable::Claims, features))?,
            username: username
                .ok_or_else(|| ConfigError::field("claimMappings.username", "needs claim or expression"))?,
            groups: mapping("groups", spec.groups)?,
            uid: mapping("uid", spec.uid)?,
            extra: each("claimMappings.extra", spec.extra, |extra| {
                validate_extra_key(&extra.key)?;
                require(keys.insert(extra.key.clone()), "key", "another item has the same")?;
                let value = Expression::new("valueExpression", &extra.value_expression, Variable::Claims, features)?;
                Ok((extra.key, Mapping::Expression(value)))
            })?,
            user_rules: each("userValidationRules", user_rules, |rule| Rule::new(rule, Variable::User, features))?,
        })
    }

    pub fn groups_claim(&self) -> Option<&str> {
        self.groups.as_ref()?.claim()
    }

    pub fn user(&self, mut claims: Value) -> Result<UserInfo, OidcError> {
        numbers_as_doubles(&mut claims);
        self.claim_rules.iter().try_for_each(|rule| rule.check(&claims))?;
        if self.username.claim() == Some("email") && claims.get("email_verified").is_some_and(|is| *is != true) {
            return Err(OidcError::EmailNotVerified);
        }
        let optional = |mapping: &Option<Mapping>, is_list| {
            mapping.as_ref().map_or(Ok(Vec::new()), |one| one.values(&claims, is_list))
        };
        let name = self.username.values(&claims, false)?.pop();
        let user = UserInfo {
            name: name.ok_or_else(|| OidcError::Claim("the username".into()))?,
            uid: optional(&self.uid, false)?.concat(),
            groups: optional(&self.groups, true)?,
            extra: self.extra(&claims)?,
            warning: None,
        };
        let input = json!({"username": user.name, "uid": user.uid, "groups": user.groups, "extra": user.extra});
        self.user_rules.iter().try_for_each(|rule| rule.check(&input))?;
        Ok(user)
    }

    fn extra(&self, claims: &Value) -> Result<BTreeMap<String, Vec<String>>, OidcError> {
        let mut extra = BTreeMap::new();
        if let Some(id) = claims["jti"].as_str().filter(|id| !id.is_empty()) {
            extra.insert("authentication.kubernetes.io/credential-id".into(), vec![format!("JTI={id}")]);
        }
        for (key, mapping) in &self.extra {
            extra.insert(key.clone(), mapping.values(claims, true)?);
        }
        extra.retain(|_, values| !values.is_empty());
        Ok(extra)
    }
}

/// Converts all numbers in the claims to doubles, because Go decodes claims that way and existing expressions expect it.
fn numbers_as_doubles(value: &mut Value) {
    match value {
        Value::Number(number) => *value = json!(number.as_f64()),
        Value::Array(items) => items.iter_mut().for_each(numbers_as_doubles),
        Value::Object(fields) => fields.values_mut().for_each(numbers_as_doubles),
        _ => {}
    }
}

/// Returns whether the CEL `expression` refers to the claim named `claim`, as `claims.NAME` or `claims.?NAME`.
fn reads(expression: &str, claim: &str) -> bool {
    expression.split("claims.").skip(1).any(|rest| {
        let mut words = rest.trim_start_matches('?').split(|c: char| !c.is_alphanumeric() && c != '_');
        words.next() == Some(claim)
    })
}

/// Validates the key of a user extra. Kubernetes' own domains are rejected, because authorization and admission trust such keys.
fn validate_extra_key(key: &str) -> Result<(), ConfigError> {
    let (domain, path) = key.split_once('/').unwrap_or_default();
    let is_path = dns_subdomain_errors(domain).is_empty() && !path.is_empty() && key == key.to_lowercase();
    require(is_path, "key", "expected a lower-case path with a domain, such as example.org/team")?;
    let is_reserved = [".k8s.io", ".kubernetes.io"].iter().any(|own| format!(".{domain}").ends_with(own));
    require(!is_reserved, "key", "k8s.io, kubernetes.io and their subdomains are reserved")
}
