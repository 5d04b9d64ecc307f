# A step of package.sh: the files as they are below /usr/local, the archive of them, and `root`: the same as packages install them.
tree=$work/$name
xebec() { "${runner[@]}" "$BINARY" "$@"; }
put() { install -D -m 644 /dev/stdin "$tree/$1"; }

install -D "$BINARY" "$tree/bin/xebec"
install -D -m 644 -t "$tree/lib/systemd/system" packaging/systemd/*.service
(cd packaging && find examples monitoring -type f -exec install -D -m 644 {} "$tree/share/xebec/{}" \;)
[ -z "$gateway_api" ] || {
    echo '# The Gateway API, by The Kubernetes Authors, under the Apache License 2.0.'
    cat "$gateway_api"
} | put share/xebec/gateway-api.yaml
install -D -m 644 -t "$tree/share/doc/xebec" README.md CHANGELOG.md LICENSE NOTICE
install -D -m 644 -t "$tree/share/doc/xebec/docs" docs/*.md
install -D -m 644 -t "$tree/share/doc/xebec/docs/datastore" docs/datastore/*.md
xebec completion bash | put share/bash-completion/completions/xebec
xebec completion zsh | put share/zsh/site-functions/_xebec
xebec completion fish | put share/fish/vendor_completions.d/xebec.fish
xebec manual "$tree/share/man/man1"
gzip -9n "$tree"/share/man/man1/*
python3 packaging/sbom.py "$triple" "$OUT/$name.cdx.json" "$tree/share/doc/xebec/THIRD-PARTY-LICENSES"
# The binary also contains the C and C++ libraries of the machine that links it.
for library in libc6 libstdc++6; do
    dpkg-query --show --showformat '== ${source:Package} ${source:Version} (sources: apt-get source ${source:Package}=${source:Version})\n\n' \
        "$library:$(dpkg --print-architecture)"
    cat "/usr/share/doc/$library/copyright"
done | cat - /usr/share/common-licenses/LGPL-2.1 >>"$tree/share/doc/xebec/THIRD-PARTY-LICENSES"
pack "$work" "$name" | gzip "-${LEVEL}n" >"$OUT/$name.tar.gz"

root=$work/root
mkdir "$root"
mv "$tree" "$root/usr"
sed -i 's,/usr/local/bin/xebec,/usr/bin/xebec,' "$root"/usr/lib/systemd/system/*
