package nas

import (
	"os"
	"path/filepath"
	"testing"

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
		must(t, s.closeRevoked(t.Context()))
		if got, _ := os.ReadFile(filepath.Join(dir, "smbcontrol.log")); string(got) != "41 shutdown\n" {
			t.Errorf("%s: smbcontrol was called with %q", name, got)
		}
	}
}
