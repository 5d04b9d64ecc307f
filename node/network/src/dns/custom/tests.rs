//! Tests of the custom DNS configuration that is read from the ConfigMap `coredns-custom`.

use expect_test::expect;
use hickory_proto::rr::{RData, Record};
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::*;

const ZONE: &str = "$ORIGIN corp.example.
@ 60 IN SOA ns hostmaster ( 1 7200 1800 86400
  20 ) ; a comment
git 60 IN A 192.0.2.1
    IN AAAA 2001:db8::1
www CNAME git
*.apps A 192.0.2.2
a.b TXT \"some text\"
sub NS ns.elsewhere.
";

fn read(keys: &[(&str, &str)]) -> (Custom, Vec<Problem>) {
    let files = keys.iter().map(|(k, v)| ((*k).to_owned(), (*v).to_owned()));
    Custom::read(&files.collect(), &[[10, 43, 0, 10].into()])
}

/// Looks a name up and returns the outcome as text. Every name in the cluster's domain has the address 10.43.0.5.
fn find(custom: &Custom, asked: &str, kind: RecordType) -> String {
    let domain = name("cluster.local").expect("a name");
    let cluster = |name: &Name| {
        let address = RData::from(IpAddr::from([10, 43, 0, 5]));
        let record = Record::from_rdata(name.clone(), 5, address);
        domain.zone_of(name).then(|| Outcome::records(vec![record]))
    };
    let asked = Name::from_ascii(format!("{asked}.")).expect("a name");
    let (rewritten, outcome) = custom.find(&asked, kind, &domain, &cluster);
    let outcome = match outcome {
        Outcome::Forward(None) => "host".to_owned(),
        Outcome::Forward(Some(_)) => "forward".to_owned(),
        Outcome::Alias { target, .. } => format!("alias {target}"),
        Outcome::Answer(answer) => {
            let data = answer.answers.iter().map(|r| format!(" {}", r.data));
            let more = answer.authorities.iter().map(|r| format!(" {}", r.record_type()));
            format!("{:?}{}", answer.code, data.chain(more).collect::<String>())
        }
    };
    if rewritten == asked { outcome } else { format!("{rewritten} {outcome}") }
}

/// Checks lookups against a ConfigMap with these `keys`. Each row has a name, a record type and the expected result.
#[track_caller]
fn check(keys: &[(&str, &str)], rows: &[&str]) {
    let (custom, problems) = read(keys);
    assert!(problems.is_empty(), "{problems:?}");
    for row in rows {
        let words: Vec<_> = row.splitn(3, ' ').collect();
        let found = find(&custom, words[0], words[1].parse().expect("a type"));
        assert_eq!(found, words[2], "{row}");
    }
}

#[test]
fn kubernetes_directive_serves_cluster_names_under_additional_domains() {
    let keys = [
        ("east.server", "east.internal:53 {\n kubernetes\n}"),
        ("west.override", "kubernetes west.internal in-addr.arpa"),
    ];
    let rows = [
        "web.ns.svc.east.internal A NoError 10.43.0.5",
        "web.ns.svc.west.internal A NoError 10.43.0.5",
        "web.ns.svc.cluster.local A NoError 10.43.0.5",
        "web.ns.svc.north.internal A host",
        "1.2.0.192.in-addr.arpa PTR host",
    ];
    check(&keys, &rows);
}

#[test]
fn corefile_file_directive_serves_the_records_of_a_dns_zone_file() {
    let server = "corp.example:53 {\n errors\n cache 30\n file /etc/coredns/custom/corp.db\n}";
    let rows = [
        "GIT.corp.example A NoError 192.0.2.1",
        "git.corp.example AAAA NoError 2001:db8::1",
        "git.corp.example MX NoError SOA",
        "www.corp.example A alias git.corp.example.",
        "x.y.apps.corp.example A NoError 192.0.2.2",
        "b.corp.example A NoError SOA",
        "a.b.corp.example TXT NoError some text",
        "x.sub.corp.example A NoError NS",
        "none.corp.example A NXDomain SOA",
        "example A host",
    ];
    check(&[("corp.server", server), ("corp.db", ZONE)], &rows);
}

#[test]
fn longest_matching_custom_zone_is_used_but_none_overrides_the_cluster_domain() {
    let servers = "local, 10.1.2.0/23 { forward . 192.0.2.53 [2001:db8::53]:5353 }
        a.local { forward . /etc/resolv.conf { except no.a.local } }
        old { rewrite name suffix .old .svc.cluster.local
              forward . 10.43.0.10 }";
    let rows = [
        "printer.local A forward",
        "x.a.local A host",
        "no.a.local A ServFail",
        "web.ns.svc.cluster.local A NoError 10.43.0.5",
        "9.3.1.10.in-addr.arpa PTR forward",
        "9.4.1.10.in-addr.arpa PTR host",
        "web.ns.old A web.ns.svc.cluster.local. NoError 10.43.0.5",
    ];
    check(&[("a.server", servers)], &rows);
}

#[test]
fn hosts_directive_answers_forward_and_reverse_queries() {
    let keys = [
        ("a.override", "hosts {\n 192.0.2.7 nas nas.home # ours\n}"),
        ("b.server", "lan { hosts /etc/coredns/custom/lan.hosts }"),
        ("lan.hosts", "# all\n2001:db8::7 tv.lan\n"),
    ];
    let rows = [
        "nas.home A NoError 192.0.2.7",
        "nas.home AAAA NoError",
        "7.2.0.192.in-addr.arpa PTR NoError nas. nas.home.",
        "web.ns.svc.cluster.local A NoError 10.43.0.5",
        "example.org A host",
        "tv.lan AAAA NoError 2001:db8::7",
        "radio.lan A ServFail",
    ];
    check(&keys, &rows);
}

#[test]
fn corefile_rewrite_and_template_directives_change_the_dns_answers() {
    let text = r#"rewrite name Git.example.org git.ns.svc.cluster.local
        rewrite continue name prefix old- new-
        rewrite name substring .test. .prod.
        rewrite stop {
            name regex (.*)\.apps\.example {1}.apps.svc.cluster.local
            answer name (.*)\.apps\.svc\.cluster\.local {1}.apps.example
        }
        template ANY AAAA v4.example { rcode NOERROR }
        template IN A ip.example {
            match ^10-(?P<c>[0-9]+)-([0-9]+)[.]ip[.]example[.]$
            answer "{{ .Name }} 60 IN A 10.0.{{ .Group.c }}.{{ index .Match 2 }}"
            fallthrough
        }"#;
    let rows = [
        "git.example.org A git.ns.svc.cluster.local. NoError 10.43.0.5",
        "old-a.test.org A new-a.prod.org. host",
        "x.apps.example A x.apps.svc.cluster.local. NoError 10.43.0.5",
        "a.v4.example AAAA NoError",
        "a.v4.example A host",
        "10-1-2.ip.example A NoError 10.0.1.2",
        "10-1-999.ip.example A ServFail",
        "other.ip.example A host",
    ];
    check(&[("a.override", text)], &rows);
}

#[test]
fn invalid_corefile_directives_are_reported_and_the_valid_ones_take_effect() {
    let servers = "good {\n log\n hosts {\n 192.0.2.1 a.good\n 192.0.2.300 b.good\n }\n}
        tls.example { forward . tls://dns.example }
        .:53 other:5353 good { file none.db }
        zone { file zone.db }
        forward . 192.0.2.1";
    let overrides = "forward . 10.43.0.10\nrewrite type A AAAA
        forward x 192.0.2.1 { expire 10s }\ntemplate IN A { answer \"{{ if .Name }}\" }";
    let (custom, problems) = read(&[
        ("a.server", servers),
        ("b.override", overrides),
        ("c.server", "\nopen {\n forward . 192.0.2.1}"),
        ("Corefile", ""),
        ("zone.db", "$INCLUDE /dev/null"),
    ]);
    assert_eq!(find(&custom, "a.good", RecordType::A), "NoError 192.0.2.1");
    assert_eq!(find(&custom, "a.x", RecordType::A), "forward");
    // Its names must not reach the host's resolvers.
    assert_eq!(find(&custom, "a.tls.example", RecordType::A), "ServFail");
    let lines: String = problems.iter().map(|p| p.to_string() + "\n").collect();
    expect![[r#"
        a.server, line 2: "log" is ignored: the directives are file, forward, hosts, kubernetes, rewrite and template
        a.server, line 5: the hosts entry "192.0.2.300 b.good" is ignored: expected an IP address and names
        a.server, line 8: each resolver of a forward over TLS must be tls://IP or tls://IP:PORT, but one is "tls://dns.example", so the names that it may cover get SERVFAIL
        a.server, line 9: the zone . is ignored: an earlier block has it; for "." use a key that ends in .override
        a.server, line 9: "other:5353" is ignored: only plain DNS on port 53 is served
        a.server, line 9: the zone good. is ignored: an earlier block has it; for "." use a key that ends in .override
        a.server, line 9: the file "none.db" is not in the ConfigMap: add it as a key, and name it /etc/coredns/custom/KEY
        a.server, line 10: the zone file "zone.db" is ignored: $INCLUDE is not supported
        a.server, line 11: "forward" is ignored: expected `ZONE { DIRECTIVES }`; directives alone go into a key that ends in .override
        b.override, line 1: forward is ignored: 10.43.0.10 is the cluster DNS itself
        b.override, line 2: the directive is ignored: expected `rewrite [continue|stop] name [exact|prefix|suffix|substring|regex] FROM TO [answer auto]`
        b.override, line 3: the option "expire 10s" is not supported and has no effect
        b.override, line 4: template is ignored: "if .Name" is not one of .Name, .Zone, .Type, .Class, .Group.NAME and `index .Match N`
        c.server, line 2: a '{' is not closed; put a space before and after each brace. Nodes keep the key's last valid text, or else ignore it
        Corefile, line 1: the key is ignored: its name must end in .server or .override, or a directive must name it as a file
    "#]]
    .assert_eq(&lines);
}

/// Checks that a ConfigMap is reported as failing names, that the names in `closed` fail, and that those in `open` and the cluster's do not.
#[track_caller]
fn check_closed(keys: &[(&str, &str)], closed: &[&str], open: &[&str]) {
    let (custom, problems) = read(keys);
    assert_eq!(problems.iter().any(Problem::fails_names), !closed.is_empty(), "{keys:?}: {problems:?}");
    for name in closed {
        assert_eq!(find(&custom, name, RecordType::A), "ServFail", "{name} with {keys:?}");
    }
    for name in open.iter().chain(&["web.ns.svc.cluster.local"]) {
        assert!(!find(&custom, name, RecordType::A).ends_with("ServFail"), "{name} with {keys:?}");
    }
}

#[test]
fn forward_over_tls_that_cannot_be_set_up_fails_its_names() {
    for forward in [
        "forward . tls://dns.example",
        "forward . TLS://192.0.2.1",
        "forward . https://192.0.2.1",
        "forward . tls://192.0.2.1 192.0.2.2",
        "forward . /etc/resolv.conf tls://192.0.2.1",
        "forward tls://192.0.2.1",
        "forward a..b tls://192.0.2.1",
        "forward . tls://192.0.2.1 { except a..b }",
        "forward . tls://192.0.2.1 { tls_server_name dns.example }",
        "forward . tls://192.0.2.1 { tls_servername a..b }",
        "forward . tls://192.0.2.1 { tls cert.pem key.pem }",
        "forward . tls://192.0.2.1 { tls missing.pem }",
        "forward . tls://192.0.2.1 { tls empty.pem }",
        "forward . tls://192.0.2.1 {\n tls_servername dns.example}",
    ] {
        let text = format!("{forward}\nforward . 192.0.2.3");
        check_closed(&[("a.override", &text), ("empty.pem", "")], &["a.corp"], &[]);
        check_closed(&[("a.server", &format!("corp {{\n{text}\n}}")), ("empty.pem", "")], &["a.corp"], &[]);
    }
    let partial = "forward corp tls://dns.example { except open.corp }";
    check_closed(&[("a.override", partial)], &["a.corp"], &["a.open.corp", "example.org"]);
    let tuned = "forward . tls://192.0.2.1 tls://[2001:db8::1]:8853 {\n tls\n health_check 5s\n}";
    check_closed(&[("a.override", tuned)], &[], &["example.org"]);
}

#[test]
fn acl_fails_the_names_of_its_zones_but_in_an_override_none_of_the_cluster() {
    let server = "corp {\n acl { block }\n hosts { 192.0.2.1 a.corp }\n forward . 192.0.2.2\n}";
    check_closed(&[("a.server", server)], &["a.corp", "b.corp"], &["example.org"]);
    let keys = [("a.override", "acl { block }\nkubernetes west"), ("b.server", "lab { forward . 192.0.2.2 }")];
    check_closed(&keys, &["example.org"], &["web.ns.svc.west", "a.lab"]);
    let text = "acl corp cluster.local { block }\nrewrite name alias a.corp";
    check_closed(&[("a.override", text)], &["a.corp", "alias"], &["example.org"]);
    check_closed(&[("a.server", "corp:5353 { acl { block } }")], &[], &["a.corp"]);
}

#[test]
fn protection_in_a_skipped_part_fails_its_names() {
    let plain = ("z.server", "corp { forward . 192.0.2.2 }");
    for protection in ["acl { block }", "forward . tls://192.0.2.1"] {
        let block = |head: &str| format!("{head} {{\n{protection}\n}}\n");
        check_closed(&[("a.server", protection), plain], &["example.org"], &["a.corp"]);
        check_closed(&[("a.server", &block(".:53")), plain], &["example.org"], &["a.corp"]);
        check_closed(&[plain, ("zz.server", &block("corp"))], &["a.corp"], &["example.org"]);
        check_closed(&[("a.server", &(block("sub.corp:53") + "}")), plain], &["a.sub.corp"], &["a.corp"]);
        let snippet = block("(safe)") + "lab {\nimport safe\nforward . 192.0.2.2\n}";
        check_closed(&[("a.server", &snippet)], &["a.lab"], &["example.org"]);
        let import = ("a.override", "import /etc/coredns/custom/*.conf");
        check_closed(&[import, ("safe.conf", protection)], &["example.org"], &[]);
        check_closed(&[import, ("safe.conf", "log"), ("notes", protection)], &[], &["example.org"]);
    }
    check_closed(&[("a.override", "log { # acl")], &[], &["example.org"]);
}

#[test]
fn node_that_has_not_seen_the_config_map_resolves_only_the_names_of_the_cluster() {
    assert_eq!(find(&Custom::unknown(), "example.org", RecordType::A), "ServFail");
    assert_eq!(find(&Custom::unknown(), "web.ns.svc.cluster.local", RecordType::A), "NoError 10.43.0.5");
}

#[test]
fn keys_in_binary_data_are_read() {
    let metadata = serde_json::json!({"namespace": "kube-system", "name": "coredns-custom"});
    // This is `acl # ä` in Latin-1.
    let config_map = serde_json::json!({"metadata": metadata, "binaryData": {"a.override": "YWNsICMg5A=="}});
    assert_eq!(crate::CustomDns::of(&config_map).rejections.len(), 1);
}

/// Generates random texts from these words and line breaks.
fn soup(words: &'static str) -> impl Strategy<Value = String> {
    let words: Vec<_> = words.split(' ').chain(["\n"; 6]).collect();
    prop::collection::vec(prop::sample::select(words), 0..24).prop_map(|words| words.join(" "))
}

const COREFILE_WORDS: &str = "{ { } } \" # . a.example *.b ä .. 10.0.0.0/7 ::/0 ::1 192.0.2.1 file z.db \
    forward hosts rewrite name regex suffix ( {1} template IN A answer match {{ }} fallthrough ttl 0";
const ZONE_WORDS: &str = "@ * a a.example. $TTL $ORIGIN 0 60 99999999999 IN CH A AAAA CNAME SOA NS TXT \
    SRV MX ANY 192.0.2.1 ::1 ( ) \" ; \\ ä";

fn directives() -> impl Strategy<Value = Vec<Directive>> {
    let one = |block: BoxedStrategy<Vec<Directive>>| {
        let word = "[a-z{}# \"ä]{0,4}";
        let parts = (word, prop::collection::vec(word, 0..3), block);
        let directive = parts.prop_map(|(name, arguments, block)| Directive { line: 0, name, arguments, block });
        prop::collection::vec(directive, 0..3).boxed()
    };
    one(one(one(Just(Vec::new()).boxed())))
}

fn print(directives: &[Directive]) -> String {
    let one = |directive: &Directive| {
        let words = directive.words().map(|w| ["\"", &w.replace('"', "\\\""), "\" "].concat());
        let words: String = words.collect();
        if directive.block.is_empty() {
            words + "# nothing {\n"
        } else {
            [&words, "{ ", &print(&directive.block), "}\n"].concat()
        }
    };
    directives.iter().map(one).collect()
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), cases: 1000, failure_persistence: None, ..ProptestConfig::default() })]

    #[test]
    fn printed_corefile_directives_parse_back_unchanged(directives in directives()) {
        let text = print(&directives);
        prop_assert_eq!(syntax::parse(&text).map(|read| print(&read)), Ok(text));
    }

    #[test]
    fn arbitrary_text_in_later_keys_of_coredns_custom_does_not_break_an_earlier_key(text in soup(COREFILE_WORDS), zone in soup(ZONE_WORDS)) {
        let (custom, _) = read(&[
            ("a.server", "good { hosts { 192.0.2.1 good } }"),
            ("b.server", &text),
            ("c.server", &["b.example { ", &text, " }"].concat()),
            ("d.server", "example { file z.db }"),
            ("e.override", &text),
            ("z.db", &["@ SOA a b 1 1 1 1 1\n", &zone].concat()),
        ]);
        for name in ["a.example", "x.b.example", "*.example", "org"] {
            prop_assert!(!find(&custom, name, RecordType::A).is_empty());
        }
        prop_assert_eq!(find(&custom, "good", RecordType::A), "NoError 192.0.2.1");
    }
}

#[test]
fn forward_over_tls_with_a_typing_error_fails_closed() {
    for (key, text, fails) in [
        ("a.override", "forward . tls:/192.0.2.1", true),
        ("a.override", "froward . tls://192.0.2.1", true),
        ("a.server", "a.example tls://a.example {\n forward . 192.0.2.1\n}", false),
        ("a.server", "a.example tls://10.in-addr.arpa {\n forward . 192.0.2.1\n}", false),
    ] {
        let files = Files::from([(key.to_owned(), text.to_owned())]);
        assert_eq!(Custom::read(&files, &[]).1.iter().any(Problem::fails_names), fails, "{text}");
    }
}

#[test]
fn key_that_does_not_parse_keeps_its_last_valid_text_unless_it_newly_asks_for_protection() {
    const PLAIN: &str = "corp.example {\n forward . 192.0.2.1\n}";
    const TLS: &str = "corp.example {\n forward . tls://192.0.2.1\n}";
    let cut = |text: &str| text.trim_end_matches('}').to_owned();
    for (former, edited, keeps) in [
        (Some(PLAIN.to_owned()), cut(PLAIN), true),
        (Some(TLS.to_owned()), cut(TLS), true),
        (Some(TLS.to_owned()), PLAIN.to_owned(), false),
        (Some(PLAIN.to_owned()), cut(TLS), false),
        (Some(cut(TLS)), cut(TLS), false),
        (None, cut(TLS), false),
        (Some(TLS.to_owned()), TLS.replace("forward", "froward"), true),
        (Some(TLS.to_owned()), TLS.replace("tls:", "tls"), true),
    ] {
        let files = |text: Option<String>| Files::from_iter(text.map(|text| ("corp.server".to_owned(), text)));
        let kept = kept_keys(&files(Some(edited.clone())), &files(former.clone()));
        assert_eq!(!kept.is_empty(), keeps, "from {former:?} to {edited:?}");
    }
}
