package resource

import (
	"os"
	"os/exec"
	"strings"
	"testing"
)

// The agent for systemd units reports a unit as stopped only when no process of it is left.
func TestAgentForUnits(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("../../packaging/ocf/systemd")
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		what, state, guard, procs string
		mute                      bool // systemd does not respond
		monitor, stop             int
	}{
		{what: "it runs", state: "active", guard: "active", procs: "7", stop: 1},
		{what: "it has ended", state: "failed", guard: "active", monitor: 7},
		{what: "a part has not ended", state: "failed", guard: "active", procs: "7", monitor: 1, stop: 1},
		{what: "nobody watches over it", state: "active", guard: "inactive", procs: "7", monitor: 1, stop: 1},
		{what: "it does not end", state: "deactivating", guard: "inactive", procs: "7", stop: 1},
		{what: "systemd is mute", mute: true, stop: 1},
	} {
		dir := t.TempDir()
		agent := strings.NewReplacer("/run/systemd/system", dir+"/units", "/sys/fs/cgroup", dir+"/cgroup", "sleep 0.5",
			":").Replace(string(b))
		mute := ""
		if c.mute {
			mute = "exit 1"
		}
		tools := `mkdir -p bin cgroup/u units/u.service.d; printf '` + c.procs + `' >cgroup/u/cgroup.procs
echo BindsTo=guard.service >units/u.service.d/50-blockhouse.conf
cat >bin/systemctl <<'END'
#!/bin/sh
` + mute + `
case "$*" in *ControlGroup*) echo /u ;; *ActiveState*) echo ` + c.state + ` ;; is-active*) test "` + c.guard + `" = active ;; esac
END
chmod +x bin/*`
		if out, err := shell(t, dir, tools); err != nil {
			t.Fatalf("%v: %s", err, out)
		}
		for _, x := range []struct {
			action string
			want   int
		}{{"monitor", c.monitor}, {"stop", c.stop}} {
			out, err := shell(t, dir, "OCF_RESKEY_unit=u\nset -- "+x.action+"\n"+agent)
			got := 0
			if e, ok := err.(*exec.ExitError); ok { //nolint:errorlint // never wrapped
				got = e.ExitCode()
			}
			if got != x.want {
				t.Errorf("%s: %s gives %d, want %d: %s", c.what, x.action, got, x.want, out)
			}
		}
	}
}
