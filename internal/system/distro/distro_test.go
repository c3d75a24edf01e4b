package distro

import (
	"testing"
	"testing/fstest"
)

func TestDetect(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]Family{
		"ID=\"rhel\"\nID_LIKE=\"fedora\"\n":                RHEL,
		"ID=\"rocky\"\nID_LIKE=\"rhel centos fedora\"\n":   RHEL,
		"ID='ol'\r\nID_LIKE='fedora'":                      RHEL,
		"ID=debian\n":                                      Debian,
		"ID=ubuntu\nID_LIKE=debian\n":                      Debian,
		"# ID=rhel\nVARIANT_ID=rhel\nID=\"not-rhel\"\n=\n": Debian,
		"": Debian,
	} {
		for _, path := range []string{"etc/os-release", "usr/lib/os-release"} {
			if got := detect(fstest.MapFS{path: {Data: []byte(text)}}); got != want {
				t.Errorf("%s with %q: got %s, want %s", path, text, got, want)
			}
		}
	}
	both := fstest.MapFS{"etc/os-release": {Data: []byte("ID=debian")}, "usr/lib/os-release": {Data: []byte("ID=rhel")}}
	if detect(both) != Debian || detect(fstest.MapFS{}) != Debian {
		t.Error("/etc must take precedence, and Debian must be the default")
	}
}

func TestInstall(t *testing.T) {
	t.Parallel()
	for got, want := range map[string]string{
		Debian.Install("open-iscsi", "acl"):                  "apt install open-iscsi acl",
		RHEL.Install("open-iscsi", "multipath-tools", "acl"): "dnf install iscsi-initiator-utils device-mapper-multipath acl",
		RHEL.Install("samba", "samba-vfs-modules"):           "dnf install samba",
		RHEL.Install(RHEL.Packages("nfs-kernel-server")...):  "dnf install nfs-utils",
		InstallOn(map[string]Missing{"n1": {RHEL, []string{"acl"}}, "n2": {"", []string{"samba", "acl"}},
			"n3": {Debian, []string{"acl"}}}): "apt install acl samba, on n2 and n3; dnf install acl, on n1",
	} {
		if got != want {
			t.Errorf("got %q, want %q", got, want)
		}
	}
}
