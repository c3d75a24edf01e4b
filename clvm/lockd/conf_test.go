package lockd

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// LVM2 reads the changed lvm.conf as intended, and the change can be undone byte for byte.
func TestConf(t *testing.T) {
	t.Parallel()
	for _, conf := range []string{
		"", "\n", "devices {\n}\n", "devices {\n}", "# use_lvmlockd = 0\n\n\n", "global {\n\t# use_lvmlockd = 0\n}",
		"global {\n\tuse_lvmlockd = 0\n\twait_for_locks = 1\n}\n", "global { use_lvmlockd=0 }",
		"global { wait_for_locks=1 use_lvmlockd=1 } # mine\n",
		"global/use_lvmlockd=0\n", "global {\n\tuse_lvmlockd = 1\n}\n",
		"global {\n\tuse_lvmlockd = 0\n}\nglobal {\n\tuse_lvmlockd = 0\n}\n", "global/use_lvmlockd=1\nglobal/use_lvmlockd=0",
	} {
		on := SwitchOn(conf)
		if On(conf) || !On(on) || SwitchOn(on) != on {
			t.Errorf("%q becomes %q, and then %q", conf, on, SwitchOn(on))
		}
		if off := SwitchOff(on); off != conf || SwitchOff(off) != off {
			t.Errorf("%q becomes %q, and comes back as %q", conf, on, off)
		}
		dir := t.TempDir()
		if err := os.WriteFile(filepath.Join(dir, "lvm.conf"), []byte(on), 0o600); err != nil {
			t.Fatal(err)
		}
		out := lvmconfig(t, dir)
		// the file already had a duplicate
		if l, rest, _ := strings.Cut(out, "\n"); strings.Contains(l, "Ignoring duplicate config value") {
			out = rest
		}
		if out != "use_lvmlockd=1\n" {
			t.Errorf("LVM2 reads %q as %q", on, out)
		}
	}
	if On("global/use_lvmlockd = 0 "+mark) || On("# "+onLine) {
		t.Error("what says no counts as yes")
	}
}

// If lvmlocal.conf repeats the setting, Local returns the last occurrence, which LVM2 uses.
func TestLocalReturnsLastSetting(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	conf := "global {\n\tuse_lvmlockd = 1\n\tuse_lvmlockd = 0\n\t# use_lvmlockd = 1\n}\n"
	if err := os.WriteFile(filepath.Join(dir, "lvmlocal.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	if got, want := Local(dir), "use_lvmlockd = 0"; got != want {
		t.Errorf("Local = %q, want %q", got, want)
	}
}

// lvmconfig returns the setting as Debian's lvm2 reports it, including any warnings.
func lvmconfig(t *testing.T, dir string) string {
	t.Helper()
	testproc.Need(t, "lvm")
	lvm, err := testproc.Find("lvm")
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(lvm, "lvmconfig", "global/use_lvmlockd")
	cmd.Env = append(os.Environ(), "LVM_SUPPRESS_FD_WARNINGS=1", "LVM_SYSTEM_DIR="+dir)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Errorf("lvmconfig: %v: %s", err, out)
	}
	return string(out)
}

func TestChange(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	real := filepath.Join(dir, "elsewhere.conf")
	if err := os.WriteFile(real, []byte("a = 1\nglobal {\n use_lvmlockd = 0\n}\n"), 0o640); err != nil {
		t.Fatal(err)
	}
	if err := os.Symlink(real, filepath.Join(dir, "lvm.conf")); err != nil {
		t.Fatal(err)
	}
	wantOld, wantNew := []string{" use_lvmlockd = 0"}, []string{instead + "use_lvmlockd = 0", " use_lvmlockd = 1"}
	for _, try := range []bool{true, false} {
		before, after, err := Change(filepath.Join(dir, ConfName), SwitchOn, try)
		if err != nil || !slices.Equal(before, wantOld) || !slices.Equal(after, wantNew) {
			t.Errorf("%q becomes %q, %v", before, after, err)
		}
	}
	if before, after, err := Change(filepath.Join(dir, ConfName), SwitchOn, false); err != nil ||
		len(before)+len(after) > 0 {
		t.Errorf("the second time %q becomes %q, %v", before, after, err)
	}
	st, err := os.Lstat(real)
	b, _ := os.ReadFile(filepath.Join(dir, "lvm.conf"))
	if err != nil || st.Mode().Perm() != 0o640 || !strings.Contains(string(b), " use_lvmlockd = 1\n}") {
		t.Errorf("%v %q", st.Mode(), b)
	}
}
