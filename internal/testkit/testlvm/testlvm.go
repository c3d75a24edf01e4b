// Package testlvm runs the distribution's lvm2 in tests. It uses dedicated loop devices, no
// device-mapper, and the lock daemon that the test chooses. The commands cannot see any other
// device of the machine.
package testlvm

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Host is a simulated machine that lvm2 treats as a separate host.
type Host struct {
	t    testing.TB
	name string
	// Dir is the host's LVM_SYSTEM_DIR, which contains its lvm.conf.
	Dir string
	// Socket is the path at which lvm2 connects to lvmlockd.
	Socket string
}

// New returns a host that sees only disks. The host keeps its local locks in its own directory, and
// use_lvmlockd is not set.
func New(t testing.TB, name, socket string, disks ...string) *Host {
	t.Helper()
	h := &Host{t: t, name: name, Dir: t.TempDir(), Socket: socket}
	filter := ""
	for _, d := range disks {
		filter += fmt.Sprintf("%q, ", "a|^"+d+"$|")
	}
	conf := fmt.Sprintf(`devices {
	use_devicesfile=0 obtain_device_list_from_udev=0 external_device_info_source="none" hints="none"
	md_component_detection=0 multipath_component_detection=0
	filter=[%s"r|.*|"]
}
activation { udev_sync=0 udev_rules=0 monitoring=0 }
global { use_lvmpolld=0 locking_dir=%q notify_dbus=0 event_activation=0 system_id_source="none" }
backup { backup=0 archive=0 }
`, filter, h.Dir)
	if err := os.WriteFile(filepath.Join(h.Dir, "lvm.conf"), []byte(conf), 0o600); err != nil {
		t.Fatal(err)
	}
	return h
}

// Disk returns a loop device backed by a new file. Both are removed when the test ends.
func Disk(t testing.TB, size int64) string {
	t.Helper()
	testproc.Need(t, "lvm", "losetup", "unshare")
	testproc.NeedRoot(t, "to attach a loop device")
	f := filepath.Join(t.TempDir(), "disk")
	if err := errors.Join(os.WriteFile(f, nil, 0o600), os.Truncate(f, size)); err != nil {
		t.Fatal(err)
	}
	return Loop(t, f)
}

// Loop attaches file as a loop device until the test ends. The options are passed to losetup.
func Loop(t testing.TB, file string, options ...string) string {
	t.Helper()
	out, err := exec.Command("losetup", append(options, "--find", "--show", file)...).CombinedOutput()
	if err != nil {
		t.Fatalf("attach a loop device: %v %s", err, out)
	}
	dev := strings.TrimSpace(string(out))
	t.Cleanup(func() {
		if out, err := exec.Command("losetup", "--detach", dev).CombinedOutput(); err != nil {
			t.Errorf("detach %s: %v %s", dev, err, out)
		}
	})
	return dev
}

// Env returns the environment variables that point lvm2, and tools that follow its conventions, at
// the host's configuration and socket.
func (h *Host) Env() []string {
	return []string{"LVM_SUPPRESS_FD_WARNINGS=1", "LVM_SYSTEM_DIR=" + h.Dir, "LVM_LVMLOCKD_SOCKET=" + h.Socket}
}

// Try runs an lvm2 command and returns its output without the warnings about the missing
// device-mapper. The command gets a private /run, because lvm2 always looks there for the PID file
// of lvmlockd.
func (h *Host) Try(args ...string) (string, error) {
	script := `mount -t tmpfs none /run && : >/run/lvmlockd.pid && exec lvm "$@"`
	cmd := exec.Command("unshare", append([]string{"-m", "sh", "-c", script, "lvm"}, args...)...)
	cmd.Env = append(os.Environ(), h.Env()...)
	var errs strings.Builder
	cmd.Stderr = &errs
	out, err := cmd.Output()
	said := string(out)
	for line := range strings.Lines(errs.String()) {
		if !strings.Contains(line, "device-mapper") && !strings.Contains(line, "/dev/mapper/control") &&
			!strings.Contains(line, "libdevmapper") {
			said += line
		}
	}
	return said, err
}

// Run is like Try, but fails the test if the command fails.
func (h *Host) Run(args ...string) string {
	h.t.Helper()
	out, err := h.Try(args...)
	if err != nil {
		h.t.Fatalf("%s: lvm %s: %v\n%s", h.name, strings.Join(args, " "), err, out)
	}
	return out
}

// Wants runs a command and checks that it succeeds or fails as ok specifies and that its output
// contains text. If text is empty, the output must be empty.
func (h *Host) Wants(ok bool, text string, args ...string) {
	h.t.Helper()
	out, err := h.Try(args...)
	if (err == nil) != ok || !strings.Contains(out, text) || text == "" && strings.TrimSpace(out) != "" {
		h.t.Errorf("%s: lvm %s: %v\n%s", h.name, strings.Join(args, " "), err, out)
	}
}

// Create returns the arguments that create a logical volume without device-mapper.
func Create(group, volume, size string) []string {
	return []string{"lvcreate", "--driverloaded", "n", "-an", "-Zn", "-Wn", "-n", volume, "-L", size, group}
}

// Change returns the arguments that run lvchange on a logical volume with an option such as -aey.
func Change(volume, how string) []string {
	return []string{"lvchange", "--driverloaded", "n", how, volume}
}
