package hostdisk

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/distro"
)

func TestMultipathSetup(t *testing.T) {
	t.Parallel()
	file := filepath.Join(t.TempDir(), "multipath.conf")
	if f := multipathSetupFault(distro.Debian, file); f != nil {
		t.Errorf("Debian needs no file: %+v", f)
	}
	if f := multipathSetupFault(distro.RHEL, file); f == nil || !strings.HasPrefix(f.Next, "mpathconf --enable") {
		t.Errorf("RHEL without the file: %+v", f)
	}
	// The script finds mpathconf as a function of the shell.
	check := func() (string, error) {
		script := "mpathconf() { :; }\n" + strings.ReplaceAll(setupCheck, multipathMainFile, "$0")
		out, err := exec.Command("sh", "-c", script, file).CombinedOutput()
		return string(out), err
	}
	if out, err := check(); err == nil || !strings.Contains(out, "run mpathconf --enable") {
		t.Errorf("the script without the file: %v: %s", err, out)
	}

	if err := os.WriteFile(file, nil, 0o600); err != nil {
		t.Fatal(err)
	}
	if f := multipathSetupFault(distro.RHEL, file); f != nil {
		t.Errorf("RHEL with the file: %+v", f)
	}
	if out, err := check(); err != nil {
		t.Errorf("the script with the file: %v: %s", err, out)
	}
}

func TestSELinuxContexts(t *testing.T) {
	t.Parallel()
	const context = `context="system_u:object_r:container_file_t:s0:c1,c2"`
	w := &Wish{Volume: "db", WWID: "36", Mount: "/srv", Options: context + ",acl"}
	if err := checkUnitValues(w, &Wish{}); err != nil {
		t.Error(err)
	}
	if unit := new(Host).mountUnitText(w, true); !strings.Contains(unit, "\nOptions=_netdev,"+context+",acl,errors=panic\n") {
		t.Errorf("the unit has other options:\n%s", unit)
	}
	for selinux, want := range map[bool]string{true: "_netdev," + context + ",acl", false: "_netdev,acl"} {
		if got := helperOptions(w, selinux); got != want {
			t.Errorf("SELinux %t: got %s, want %s", selinux, got, want)
		}
	}
	w.Options = strings.ReplaceAll(context, `"`, "")
	if err := checkUnitValues(w, &Wish{}); err == nil || api.AsError(err).Code != api.CodeUsage {
		t.Errorf("a context that has lost its quotes: %v", err)
	}
}
