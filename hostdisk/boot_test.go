package hostdisk

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/systemd"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// systemd refuses a mount unit whose Where= does not match its name.
func TestSystemdAcceptsMountUnits(t *testing.T) {
	t.Parallel()
	testproc.Need(t, "systemd-analyze", "systemd-escape")
	args := []string{"verify", "--man=no"}
	for _, dir := range []string{"/srv/100%full", "/srv/%n", "/srv/%", "/srv/a b", `/srv/a\b`, `/srv/"é" #;$x`} {
		w := &Wish{Volume: "db", WWID: "36", Mount: dir, Options: "x-note=100%Z"}
		if err := checkUnitValues(w, &Wish{}); err != nil {
			t.Error(err)
		}
		name, err := systemd.MountUnit(t.Context(), dir)
		if err != nil {
			t.Fatal(err)
		}
		path := filepath.Join(t.TempDir(), name)
		if err := os.WriteFile(path, []byte(new(Host).mountUnitText(w, false)), 0o644); err != nil {
			t.Fatal(err)
		}
		args = append(args, path)
	}
	out, err := exec.CommandContext(t.Context(), "systemd-analyze", args...).CombinedOutput()
	if err != nil || strings.Contains(string(out), "srv-") {
		t.Errorf("%v: %s", err, out)
	}
}

func TestValuesThatAUnitCannotExpressAreRefused(t *testing.T) {
	t.Parallel()
	for _, bad := range []string{`/srv/a\`, "/srv/a ", "/srv/a\nOptions=ro", "/srv/\t", "/srv/\u009b", "/srv/\xff"} {
		for _, w := range []*Wish{{Mount: bad}, {Mount: "/srv", Options: bad}} {
			if err := checkUnitValues(w, &Wish{}); err == nil || api.AsError(err).Code != api.CodeUsage {
				t.Errorf("%+v: %v", w, err)
			}
			if err := checkUnitValues(w, w); err != nil {
				t.Errorf("the stored value %q: %v", bad, err)
			}
		}
	}
}
