//! Tests that an invalid login flag or file fails the start with an error that names the field and the fix.

use std::process::Command;

use anyhow::{Context, Result, ensure};
use tests::{binary, contains, run};

const AUTHENTICATION: &str = "--authentication-config=file";
const AUTHORIZATION: &str = "--authorization-config=file";
const ADMISSION: &str = "--admission-control-config-file=file";

/// Invalid authentication, authorization, audit and admission settings. Each row holds the flags, the content of the configuration file
/// without its `kind` and `apiVersion`, and a part of the expected error.
#[rustfmt::skip]
const CASES: [(&str, &str, &str); 26] = [
    ("--oidc-groups-claim=groups", "", "--oidc-issuer-url"),
    ("--oidc-issuer-url=http://127.0.0.1:1 --oidc-client-id=a", "", "--oidc-issuer-url: expected https://"),
    ("--oidc-signing-algs=HS256", "", "expected one of RS256"),
    ("--oidc-client-id=a --authentication-config=file", "", "cannot be used with"),
    ("--authentication-config=absent", "", "cannot read absent"),
    ("--anonymous-auth=false --authentication-config=file", "anonymous: {enabled: true}", "together with --anonymous-auth"),
    (AUTHENTICATION, "jwt: [{isuer: {}}]", "jwt[0].isuer: unknown field"),
    (AUTHENTICATION, "jwt: [{issuer: {audiences: [a, b]}}]", "jwt[0].issuer.audienceMatchPolicy"),
    (AUTHENTICATION, "jwt: [{ISSUER, claimMappings: {username: {expression: claims.email}}}]", "email_verified"),
    (AUTHENTICATION, "jwt: [{ISSUER, claimMappings: {username: {expression: claim.sub}}}]", "username.expression: ERROR"),
    (AUTHENTICATION, "jwt: [{ISSUER, claimMappings: {username: {expression: claims.sub}, extra: [{key: a.k8s.io/b, valueExpression: x}]}}]", "reserved"),
    ("--token-auth-file=file", "a,b,c\ns3cret,jane", "line 2: expected token,user,uid"),
    ("--authentication-token-webhook-config-file=file", "users: [{token: s3cret", "not YAML"),
    ("--audit-webhook-config-file=file", "clusters: []", "cluster.server: expected a URL"),
    ("--authorization-mode=AlwaysAllow", "", "AlwaysAllow is not supported"),
    ("--authorization-mode=Node,RBAC,Webhook", "", "--authorization-webhook-config-file"),
    (AUTHORIZATION, "authorizers: [{type: RBAC, name: rbac}]", "must include Node and RBAC"),
    (AUTHORIZATION, "authorizers: [{type: Webhook, name: a, webhook: {timeout: 1m}}]", "authorizers[0].webhook.timeout"),
    ("--audit-policy-file=file", "{apiVersion: audit.k8s.io/v1, kind: Policy}", "0 rules"),
    ("--audit-log-path=file/audit.log", "a", "file is not a directory"),
    ("--etcd-s3", "", "needs --etcd-s3-bucket"),
    ("--service-account-key-file=file", "a", "has no key in PEM"),
    ("--enable-admission-plugins=PodSecurityPolicy", "", "there is no plugin PodSecurityPolicy"),
    ("--disable-admission-plugins=RBACEscalation", "", "there is no plugin"),
    ("--enable-admission-plugins=EventRateLimit", "", "needs a configuration"),
    (ADMISSION, "plugins: [{name: PodSecurity, configuration: {kind: Other}}]", "plugins[0].configuration.kind"),
];

#[test]
fn invalid_login_settings_fail_the_start_with_a_clear_error() -> Result<()> {
    let folder = tempfile::tempdir()?;
    let ca = rcgen::generate_simple_self_signed(["ca".to_owned()])?.cert.pem();
    let issuer = format!("issuer: {{url: 'https://127.0.0.1:1', audiences: [a], certificateAuthority: {ca:?}}}");
    for (flags, file, expect) in CASES {
        let kinds = [(AUTHENTICATION, "Authentication"), (AUTHORIZATION, "Authorization"), (ADMISSION, "Admission")];
        let kind = kinds.into_iter().find(|(flag, _)| flags.contains(flag));
        let head = kind.map(|(_, kind)| format!("apiVersion: apiserver.config.k8s.io/v1\nkind: {kind}Configuration\n"));
        std::fs::write(folder.path().join("file"), head.unwrap_or_default() + &file.replace("ISSUER", &issuer))?;
        let mut server = Command::new("timeout");
        server.arg("60").arg(binary()?).args([
            "server",
            "--disable-agent",
            "--bind-address=127.0.0.1",
            "--data-dir=data",
        ]);
        let output = run(server.args(flags.split(' ')).current_dir(&folder), "")?;
        contains(&output.stderr, expect).context(flags)?;
        ensure!(!output.success && !output.stderr.contains("s3cret"), "{flags}: {}", output.stderr);
    }
    Ok(())
}
