# A step of package.sh: the package for Fedora and its relatives.
. packaging/extras.sh
cat >"$work/xebec.spec" <<SPEC
Name: xebec
Version: $version
Release: 1
Summary: $summary
License: Apache-2.0
Requires: (containerd >= 1.6 or containerd.io), runc, nftables, e2fsprogs, util-linux, ca-certificates
Requires: (container-selinux if selinux-policy)
Recommends: containernetworking-plugins, wireguard-tools

%description
$description

%install
cp -al "\$PACKAGE_ROOT/usr" "\$PACKAGE_EXTRAS/usr" %{buildroot}

%post
$(cat packaging/deb/postinst)

%preun
[ "\$1" != 0 ] || set -- remove
$(cat packaging/deb/prerm)

%postun
$(cat packaging/deb/postinst)

%files
/usr/bin/xebec
/usr/lib/systemd/system/*
/usr/libexec/xebec
/usr/share/bash-completion/completions/*
/usr/share/doc/xebec
/usr/share/fish/vendor_completions.d/*
/usr/share/man/man1/*
/usr/share/xebec
/usr/share/zsh/site-functions/*
SPEC
PACKAGE_ROOT=$root PACKAGE_EXTRAS=$extras rpmbuild --quiet -bb --target "$ARCH" "$work/xebec.spec" \
    --define "_topdir $work/rpm" --define "_dbpath $work/rpm/db" \
    --define '_buildhost xebec' --define 'use_source_date_epoch_as_buildtime 1' --define 'clamp_mtime_to_source_date_epoch 1' \
    --define "_binary_payload w$LEVEL.gzdio" --define '_build_id_links none' --define '__os_install_post %{nil}' >/dev/null
mv "$work"/rpm/RPMS/*/*.rpm "$OUT"
