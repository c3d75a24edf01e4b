package hostdisk

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

// scriptIn returns a command that runs a script for which /sys and /run contain only the given files.
func scriptIn(t *testing.T, files map[string]string, script []byte, args ...string) *exec.Cmd {
	t.Helper()
	root := t.TempDir()
	for name, text := range files {
		if err := errors.Join(os.MkdirAll(filepath.Dir(root+name), 0o700), os.WriteFile(root+name, []byte(text), 0o600)); err != nil {
			t.Fatal(err)
		}
	}
	text := strings.NewReplacer("/sys", root+"/sys", "/run/", root+"/run/").Replace(string(script))
	return exec.Command("sh", append([]string{"-c", text, "script"}, args...)...)
}

const claimRecord = runDir + "/11111111-2222-3333-4444-555555555555.json"

func TestPathsOfClaimsAreHidden(t *testing.T) {
	t.Parallel()
	files := map[string]string{claimRecord: `{"wwid":"36","target":"iqn.claim"}`,
		"/sys/class/iscsi_session/session1/targetname":  "iqn.claim\n",
		"/sys/class/iscsi_session/session12/targetname": "iqn.other\n"}
	for _, c := range []struct {
		serial, session string
		hidden          bool
	}{{"36", "session1", true}, {"", "session1", true}, {"37", "session12", false}, {"", "session12", false}} {
		cmd := scriptIn(t, files, hideScriptText)
		cmd.Env = append(os.Environ(), "DEVNAME=/dev/sda", "ID_SERIAL="+c.serial,
			"DEVPATH=/devices/platform/host2/"+c.session+"/target2:0:0/2:0:0:1/block/sda")
		if out, err := cmd.CombinedOutput(); (err == nil) != c.hidden || len(out) > 0 {
			t.Errorf("%+v: %v\n%s", c, err, out)
		}
	}
}
