# A step of package.sh: sets $gateway_api to the file with the CRDs of the Gateway API, or to nothing. It comes before the long build.
# shellcheck shell=bash disable=SC2034,SC2154
case ${GATEWAY_API-} in
'')
    gateway_api=$work/gateway-api.yaml
    scripts/fetch-gateway-api.sh "$gateway_api" >/dev/null ||
        fail "cannot download the CRDs of the Gateway API; name them with GATEWAY_API=FILE, or build without them with GATEWAY_API=no"
    ;;
no)
    gateway_api=
    echo "warning: with GATEWAY_API=no, the packages have no CRDs for --gateway-api" >&2
    ;;
*)
    gateway_api=$GATEWAY_API
    grep -qs 'name: gateways.gateway.networking.k8s.io' "$gateway_api" || fail "GATEWAY_API: $gateway_api has no CRD for Gateways"
    ;;
esac
