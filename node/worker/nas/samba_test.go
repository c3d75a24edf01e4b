package nas

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/nas/nashost"
	"github.com/blockhouse-san/blockhouse/internal/nasconf"
)

// fakePrograms replaces PATH with a directory of shell scripts, and returns that directory.
func fakePrograms(t *testing.T, scripts map[string]string) string {
	t.Helper()
	dir := t.TempDir()
	for name, script := range scripts {
		must(t, os.WriteFile(filepath.Join(dir, name), []byte("#!/bin/sh\n"+script+"\n"), 0o755))
	}
	t.Setenv("PATH", dir)
	return dir
}

// A client that is logged in can connect to a share later, with the groups that it had at its login.
func TestRemovedUserIsLoggedOutOnce(t *testing.T) {
	const tcon = `{"service":"office","session_id":"7","server_id":{"pid":"41"}}`
	for name, tcons := range map[string]string{"no share": "", "two shares": `"1":` + tcon + `,"2":` + tcon} {
		dir := fakePrograms(t, map[string]string{"smbcontrol": `echo "$@" >>"$0.log"`, "smbstatus": `echo '{"sessions":{
			"7":{"uid":1001,"server_id":{"pid":"41"}}, "8":{"uid":-1,"server_id":{"pid":"42"}}}, "tcons":{` + tcons + `}}'`})
		var s server
		s.smb.config.Users = map[string]nasconf.User{"alice": {Name: "alice", UID: 1001}}
		s.smb.config.Hashes = map[string]string{"alice": "1"}
		must(t, s.closeOutdated(t.Context()))
		if got, _ := os.ReadFile(filepath.Join(dir, "smbcontrol.log")); string(got) != "41 shutdown\n" {
			t.Errorf("%s: smbcontrol was called with %q", name, got)
		}
	}
}

func TestOnlyChangedRightsDisconnect(t *testing.T) {
	type edit func(*nasconf.Config, *nasconf.Share)
	config := func(change edit) *nasconf.Config {
		c := &nasconf.Config{Hashes: map[string]string{"alice": "1"}}
		c.Users = map[string]nasconf.User{"alice": {Name: "alice", Groups: []string{"sales", "staff"}}, "bob": {Name: "bob"}}
		s := nasconf.Share{Name: "a", SMB: true, Allow: []nasconf.Grant{{Name: "@staff", Access: "rw"}}}
		change(c, &s)
		c.Shares = map[string]nasconf.Share{"a": s}
		return c
	}
	groups := func(names ...string) edit {
		return func(c *nasconf.Config, _ *nasconf.Share) {
			c.Users["alice"] = nasconf.User{Name: "alice", Groups: names}
		}
	}
	networks := func(list ...string) edit { return func(_ *nasconf.Config, s *nasconf.Share) { s.SMBNetworks = list } }
	admin := func(name string) edit { return func(_ *nasconf.Config, s *nasconf.Share) { s.Admins = []string{name} } }
	before := config(func(*nasconf.Config, *nasconf.Share) {})
	client := nashost.Client{Share: "a", Address: "192.0.2.7"}
	for name, c := range map[string]struct {
		change            edit
		login, connection bool
	}{
		"the same groups":       {groups("staff", "sales"), false, false},
		"another group":         {groups("staff", "sales", "more"), true, false},
		"no group":              {groups(), true, true},
		"another password":      {func(c *nasconf.Config, _ *nasconf.Share) { c.Hashes["alice"] = "2" }, true, false},
		"a grant of her own":    {func(_ *nasconf.Config, s *nasconf.Share) { s.Allow[0].Name = "alice" }, false, false},
		"ro":                    {func(_ *nasconf.Config, s *nasconf.Share) { s.Allow[0].Access = "ro" }, false, true},
		"everyone":              {func(_ *nasconf.Config, s *nasconf.Share) { s.Allow = nil }, false, true},
		"no SMB":                {func(_ *nasconf.Config, s *nasconf.Share) { s.SMB = false }, false, true},
		"encryption":            {func(_ *nasconf.Config, s *nasconf.Share) { s.SMBEncrypt = true }, false, true},
		"her network":           {networks("10.0.0.0/8", "192.0.2.0/24"), false, false},
		"another network":       {networks("10.0.0.0/8"), false, true},
		"administrator":         {admin("@sales"), false, true},
		"another administrator": {admin("bob"), false, false},
	} {
		now := config(c.change)
		login, connection := loginOutdated(before, now, "alice"), connectionOutdated(before, now, "alice", client)
		if login != c.login || connection != c.connection {
			t.Errorf("%s: the login is outdated: %t, and the connection: %t; want %t and %t", name, login, connection, c.login, c.connection)
		}
	}
}
