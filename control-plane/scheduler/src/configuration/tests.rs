//! Tests that parse scheduler configuration files into profiles or errors.

use super::*;
use crate::args::Strategy;
use crate::resources::ResourceName;
use crate::spread::Constraint;

fn parse(text: &str) -> Result<Configuration, String> {
    let head = format!("apiVersion: {API_VERSION}\nkind: {KIND}\n");
    Configuration::parse(&(head + text)).map_err(|error| error.to_string())
}

#[test]
fn scheduler_configuration_can_enable_and_disable_plugins_and_set_their_weights() {
    let text = r"
clientConnection: {kubeconfig: /etc/kubernetes/scheduler.conf}
profiles:
- schedulerName: packing
  plugins:
    filter:
      disabled: [{name: '*'}]
      enabled: [{name: NodeName}, {name: NodeResourcesFit}]
    score:
      disabled: [{name: '*'}]
      enabled: [{name: NodeResourcesFit, weight: 5}, {name: ImageLocality}]
- schedulerName: default-scheduler
  plugins:
    multiPoint:
      disabled: [{name: PodTopologySpread}, {name: InterPodAffinity}]
      enabled: [{name: InterPodAffinity, weight: 7}, {name: GangScheduling}]
    score: {disabled: [{name: TaintToleration}]}
    preFilter: {disabled: [{name: NodeAffinity}]}
";
    let configuration = parse(text).unwrap();
    let check = |profile: &str, plugin: &str, filters: bool, weight: Option<i64>| {
        let profile = configuration.profiles.get(Some(profile)).unwrap();
        let on = profile.filters.iter().any(|row| row.name == plugin);
        assert_eq!(on, filters, "{} {plugin}", profile.name);
        let score = profile.scores.iter().find(|(row, _)| row.name == plugin);
        let score = score.map(|(_, weight)| *weight);
        assert_eq!(score, weight, "{} {plugin}", profile.name);
    };
    check("packing", "NodeName", true, None);
    check("packing", "NodeResourcesFit", true, Some(5));
    check("packing", "ImageLocality", false, Some(1));
    check("packing", "TaintToleration", false, None);
    check("default-scheduler", "NodeResourcesFit", true, Some(1));
    check("default-scheduler", "PodTopologySpread", false, None);
    check("default-scheduler", "InterPodAffinity", true, Some(7));
    check("default-scheduler", "TaintToleration", true, None);
    check("default-scheduler", "NodeAffinity", false, Some(2));
    assert!(configuration.profiles.get(Some("other")).is_none());
    let warnings = [
        "clientConnection: has no effect, the scheduler is part of the server",
        "profiles[1].plugins.multiPoint.enabled[1]: has no effect, this scheduler has no plugin GangScheduling",
    ];
    assert_eq!(configuration.warnings, warnings);
}

#[test]
fn plugin_arguments_are_read_from_the_scheduler_configuration() {
    let text = r"
percentageOfNodesToScore: 30
podInitialBackoffSeconds: 2
profiles:
- pluginConfig:
  - name: NodeResourcesFit
    args:
      apiVersion: kubescheduler.config.k8s.io/v1
      kind: NodeResourcesFitArgs
      ignoredResources: [example.com/fpga]
      scoringStrategy:
        type: RequestedToCapacityRatio
        resources: [{name: cpu, weight: 3}, {name: nvidia.com/gpu}]
        requestedToCapacityRatio: {shape: [{utilization: 0, score: 0}, {utilization: 100, score: 10}]}
  - name: PodTopologySpread
    args:
      defaultingType: List
      defaultConstraints: [{maxSkew: 2, topologyKey: rack, whenUnsatisfiable: DoNotSchedule}]
  - name: InterPodAffinity
    args: {hardPodAffinityWeight: 9}
  - name: DynamicResources
    args: {filterTimeout: 0s, bindingTimeout: 2m}
  - name: NodeAffinity
    args:
      addedAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [web]}]}]
";
    let configuration = parse(text).unwrap();
    assert_eq!(configuration.backoff.first, Duration::from_secs(2));
    let profile = configuration.profiles.get(None).unwrap();
    assert_eq!(profile.percentage, Some(30));
    let args = &profile.args;
    let gpu = ResourceName::Other("nvidia.com/gpu".into());
    assert_eq!(args.node_resources.scored, [(ResourceName::Cpu, 3), (gpu, 1)]);
    let line = Strategy::Ratio(vec![(0, 0), (100, 100)]);
    assert_eq!(args.node_resources.strategy, line);
    assert_eq!(args.node_resources.ignored, ["example.com/fpga"]);
    let racks = Constraint::default_for_all("rack", 2, true);
    assert_eq!(args.spread.defaults, [racks]);
    assert_eq!(args.pod_affinity.hard_weight, 9);
    assert!(args.node_affinity.added.is_some());
    let devices = &args.dynamic_resources;
    assert_eq!([devices.filter_timeout, devices.binding_timeout], [0, 120].map(Duration::from_secs));
}

#[test]
fn configuration_errors_name_the_field_and_the_valid_values() {
    let check = |text: &str, expected: &[&str]| {
        let error = parse(text).unwrap_err();
        for part in expected {
            assert!(error.contains(part), "{part:?} is not in {error}");
        }
    };
    check(
        "profiles: [{pluginConfig: [{name: DynamicResources, args: {filterTimeout: -1s, bindingTimeout: 5ms}}]}]",
        &["args.filterTimeout", "args.bindingTimeout", "at least 1s"],
    );
    check("profile: []", &["unknown field `profile`", "profiles, "]);
    let text = r"
percentageOfNodesToScore: 200
podInitialBackoffSeconds: 20
extenders: [{urlPrefix: 'example.com', prioritizeVerb: p, preemptVerb: p, httpTimeout: soon, managedResources: [{name: cpu}]}]
profiles:
- plugins:
    filtr: {}
    score: {enabled: [{name: NodeResourcesFitt}, {name: ImageLocality, weight: 3000000000}]}
    bind: {disabled: [{name: DefaultBinder}]}
    filter: {enabled: [{name: ImageLocality}]}
  pluginConfig:
  - name: NodeResourcesFit
    args: {scoringStrategy: {type: Least, resources: [{name: cpu, weight: 200}]}}
  - name: InterPodAffinity
    args: {hardPodAffinityWeight: 101}
  - name: PodTopologySpread
    args: {defaultConstraints: [{maxSkew: 0, topologyKey: a, whenUnsatisfiable: Never}], defaultingType: List}
  - name: NodeName
    args: {a: 1}
  - name: DefaultPreemption
    args: {minCandidates: 1}
  - name: NodeAffinity
    args:
      addedAffinity:
        requiredDuringSchedulingIgnoredDuringExecution:
          nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In}, {key: pool, operator: Is}]}]
- schedulerName: ''
";
    let fit = "profiles[0].pluginConfig[0].args.scoringStrategy";
    let spread = "profiles[0].pluginConfig[2].args.defaultConstraints[0]";
    let expected = [
        "percentageOfNodesToScore: Invalid value: 200: not in valid range [0-100]",
        "podMaxBackoffSeconds: Invalid value: 10: must be greater than or equal to podInitialBackoffSeconds",
        "extenders[0].managedResources[0].name: Invalid value",
        "extenders[0].weight: Invalid value: 0: must have a positive weight",
        "extenders[0].preemptVerb: Forbidden: needs nodeCacheCapable",
        "extenders[0].httpTimeout: Invalid value",
        "urlPrefix: expected a URL",
        r#"profiles[0].plugins: Unsupported value: "filtr": supported values: "preEnqueue""#,
        r#"profiles[0].plugins.score.enabled[0].name: Unsupported value: "NodeResourcesFitt": supported values: "#,
        "score.enabled[1].weight: Invalid value: 3000000000: not in valid range [0, 2147483647]",
        "profiles[0].plugins.bind: Required value: DefaultBinder must be enabled",
        &format!("{fit}.resources[0].weight: Invalid value: 200: not in valid range [1, 100]"),
        &format!(r#"{fit}.type: Unsupported value: "Least": supported values: "LeastAllocated""#),
        "args.hardPodAffinityWeight: Invalid value: 101: not in valid range [0, 100]",
        &format!("{spread}.maxSkew: Invalid value: 0: not in valid range [1, inf)"),
        &format!(r#"{spread}.whenUnsatisfiable: Unsupported value: "Never""#),
        "profiles[0].pluginConfig[3].args: Forbidden: NodeName has no settings",
        "profiles[0].pluginConfig[4].args: Forbidden: unknown field `minCandidates`",
        "profiles[0].plugins.filter.enabled[0].name: Invalid value: \"ImageLocality\": this plugin does nothing at",
        "nodeSelectorTerms[0].matchExpressions[0].operator: Invalid value: \"In\": this operator needs at least one value",
        "nodeSelectorTerms[0].matchExpressions[1].operator: Unsupported value: \"Is\"",
        "profiles[1].schedulerName: Required value",
    ];
    check(text, &expected);
    let old = "apiVersion: kubescheduler.config.k8s.io/v1beta3\nkind: KubeSchedulerConfiguration";
    let error = Configuration::parse(old).unwrap_err().to_string();
    let version = r#"apiVersion: Unsupported value: "kubescheduler.config.k8s.io/v1beta3": supported values: "#;
    assert_eq!(error, format!(r#"{version}"{API_VERSION}""#));
}
