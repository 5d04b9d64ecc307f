//! A description of the flags of one Xebec command, with the properties that are needed to read them from files and variables.

/// The flags of a command.
#[derive(Clone, Debug, Default)]
pub struct Flags(pub Vec<Flag>);

impl Flags {
    /// Returns the flag that has `name` as its name or as an alias.
    pub fn find(&self, name: &str) -> Option<&Flag> {
        self.0.iter().find(|flag| flag.names().any(|one| one == name))
    }
}

#[derive(Clone, Debug, Default)]
pub struct Flag {
    /// The flag's long name, as opposed to its aliases, without the leading dashes.
    pub name: String,
    pub aliases: Vec<String>,
    pub takes: Takes,
    pub value_type: ValueType,
    /// Whether a repeated flag adds a value, instead of replacing it.
    pub is_list: bool,
    /// Whether the flag's value must be one of a fixed set of words.
    pub has_choices: bool,
    pub has_default: bool,
}

impl Flag {
    /// Returns the flag's aliases, followed by its main name.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.aliases.iter().chain([&self.name]).map(String::as_str)
    }
}

/// Whether a flag takes no value, an optional value or a required value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Takes {
    /// The flag takes no value: `--name`.
    Nothing,
    /// The flag takes an optional value: `--name` or `--name=VALUE`.
    OptionalValue,
    /// The flag requires a value: `--name VALUE` or `--name=VALUE`.
    #[default]
    Value,
}

/// The type of a flag's value. It decides how a scalar in a YAML file is read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ValueType {
    Bool,
    Duration,
    /// The flag's value is a string or a path.
    #[default]
    Text,
    Other,
}
