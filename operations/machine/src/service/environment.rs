//! Reads the environment file of a service, which both systemd and a shell understand.

use file_util::text_file;

use super::Service;

/// The variables that hold a token with which to join. They are needed only once, and so are not part of a service's settings.
const TOKENS: [&str; 4] = ["XEBEC_TOKEN", "K3S_TOKEN", "K3S_TOKEN_FILE", "K3S_CLUSTER_SECRET"];

impl Service {
    /// Returns the names and values in the service's environment file, without tokens. The list is empty if the file cannot be read.
    pub fn environment(self) -> Vec<(String, String)> {
        parse(&text_file::read(self.environment_file()).unwrap_or_default())
    }

    /// Returns the token that an earlier `xebec install` has left for a service that still waits to join, unless it has escapes.
    pub fn pending_token(self) -> Option<String> {
        let text = text_file::read(self.environment_file()).ok().filter(|_| !self.has_joined())?;
        let token = unquoted(text.lines().find_map(|line| line.strip_prefix("XEBEC_TOKEN="))?);
        (!token.is_empty() && !token.contains('\\')).then(|| token.to_owned())
    }
}

fn parse(text: &str) -> Vec<(String, String)> {
    let mut variables = Vec::new();
    for line in text.lines().map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
        if let Some((name, value)) = line.trim_start_matches("export ").split_once('=')
            && !TOKENS.contains(&name.trim())
        {
            variables.push((name.trim().to_owned(), unquoted(value.trim()).to_owned()));
        }
    }
    variables
}

fn unquoted(value: &str) -> &str {
    let inner = ['"', '\''].into_iter().find_map(|quote| value.strip_prefix(quote)?.strip_suffix(quote));
    inner.unwrap_or(value)
}

#[cfg(test)]
mod tests {
    #[test]
    fn environment_file_is_read_without_its_comments_quotes_and_tokens() {
        let variables = super::parse("# A=0\nK3S_NODE_NAME=\"a b\"\nXEBEC_TOKEN=secret\n\nexport B='c=d'\n");
        let variables = Vec::from_iter(variables.iter().map(|(name, value)| format!("{name}:{value}")));
        assert_eq!(variables, ["K3S_NODE_NAME:a b", "B:c=d"]);
    }
}
