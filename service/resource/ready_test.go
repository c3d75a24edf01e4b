package resource

import (
	"errors"
	"fmt"
	"os"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/membership/fsm/service"
)

func expectReady(t *testing.T, m *Machine, s *service.Spec, want string) {
	t.Helper()
	if err := m.Ready(t.Context(), s, nil); !strings.Contains(fmt.Sprint(err), want) {
		t.Errorf("%s: got %v, want %s", Text(s), err, want)
	}
}

func TestReady(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	m := &Machine{OCF: dir, Path: dir, Addresses: network{}}
	if err := writeScript(dir+"/good", []byte("#!/bin/sh\ntouch "+dir+"/ran\n")); err != nil {
		t.Fatal(err)
	}
	good, missing := of("script", "good", "path", dir+"/good"), of("script", "missing", "path", dir+"/mnt/init")
	disk := func(device string) service.Resource { return of("fs", "fs", "device", device, "directory", dir+"/mnt") }
	follower := spec(missing)
	follower.With = "other"

	expectReady(t, m, spec(missing), "script:missing: stat "+dir)
	expectReady(t, m, spec(disk("/dev/no-such-disk")), "/dev/no-such-disk does not exist")
	expectReady(t, m, spec(good, of("ocf:test:none", "agent")), "ocf:test:none:agent")
	expectReady(t, m, spec(of("ip", "a", "address", "192.0.2.50", "interface", "no-such-link")), "no-such-link")
	expectReady(t, m, spec(of("mariadb", "sql", "datadir", dir)), "apt install mariadb-server")
	m.DiskSetup = func() error { return os.ErrInvalid }
	expectReady(t, m, spec(of("fs", "fs", "volume", "v", "directory", dir+"/mnt")), os.ErrInvalid.Error())
	// The service may provide what is missing.
	for _, s := range []*service.Spec{spec(good), spec(disk("/dev/null"), missing), spec(good, missing), follower,
		spec(disk("server:/export"))} {
		expectReady(t, m, s, "<nil>")
	}
	if _, err := os.Stat(dir + "/ran"); err == nil {
		t.Error("the check has run a script")
	}
}

func TestReadyForADatabase(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "mariadbd")
	dir := t.TempDir()
	for option, want := range map[[2]string]string{
		{"max-connections", "200"}:          "<nil>",
		{"max-connections", "lots"}:         "max_connections",
		{"server-audit-logging", "ON"}:      "<nil>", // INSTALL SONAME may have added the plugin
		{"server-audit-typo", "ON"}:         "unknown variable 'server-audit-typo=ON'",
		{"user", "no-such-user"}:            "no-such-user",
		{"config", dir + "/none.cnf"}:       "none.cnf does not exist",
		{"ssl-cert", dir + "/none.pem"}:     "none.pem does not exist",
		{"ssl-cert", dir + "/mnt/none.pem"}: "<nil>",
	} {
		expectReady(t, new(Machine), spec(of("fs", "fs", "device", "/dev/null", "directory", dir+"/mnt"),
			of("mariadb", "sql", "datadir", dir+"/mnt/mysql", option[0], option[1])), want)
	}
	for record, want := range map[service.Database]string{
		{DatabaseFacts: service.DatabaseFacts{Series: "99.1"}}:              "upgrade mariadb-server",
		{DatabaseFacts: service.DatabaseFacts{Series: "5.5"}, Pinned: true}: "--series",
		{DatabaseFacts: service.DatabaseFacts{Series: "5.5"}}:               "to prevent that",
	} {
		err := new(Machine).Ready(t.Context(), spec(of("mariadb", "sql", "datadir", dir+"/mysql")),
			map[string]service.Database{"sql": record})
		if !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%+v: %v", record, err)
		}
	}
}

func TestReadyNeedsFilesThatTheServerCanRead(t *testing.T) {
	t.Parallel()
	testproc.NeedRoot(t, "to become the server's user")
	testproc.Need(t, "mariadbd", "setpriv")
	file := otherFilesystem(t) + "/file"
	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for mode, want := range map[os.FileMode]string{0o600: "the user mysql cannot read " + file, 0o644: "<nil>"} {
		if err := os.Chmod(file, mode); err != nil {
			t.Fatal(err)
		}
		for _, option := range []string{"ssl-key", "init-file"} {
			expectReady(t, new(Machine), spec(of("mariadb", "sql", "datadir", "/srv/db/mysql", option, file)), want)
		}
	}
}

func TestAReplacedPackageOfARunningDatabase(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	record := &oneRecord{Database: service.Database{DatabaseFacts: service.DatabaseFacts{Series: "10.11"}}}
	m := &Machine{Path: dir, Databases: record}
	for _, c := range []struct {
		version, want string
		pinned        bool
	}{{"10.11.3", "", true}, {"11.8.3", "--series 11.8", true}, {"10.11.3", "", false}, {"11.8.3", "--series 10.11", false}} {
		record.Pinned = c.pinned
		err := writeScript(dir+"/new", []byte("#!/bin/sh\necho 'mariadbd  Ver "+c.version+"-MariaDB'\n"))
		if err := errors.Join(err, os.Rename(dir+"/new", dir+"/mariadbd")); err != nil {
			t.Fatal(err)
		}
		j := job{placed: placed{Resource: &service.Resource{Type: "mariadb"}}, service: "db", degraded: new([]string)}
		mariadb.checkInstalledServer(t.Context(), m, j)
		if got := strings.Join(*j.degraded, ""); !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("with version %s, the check reports %q", c.version, got)
		}
	}
}
