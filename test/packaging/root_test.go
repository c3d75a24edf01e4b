// Package packaging installs the Debian package and the RPM with the real dpkg and rpm, in scratch
// roots. Those have no systemd, so the tests check what the scripts would run. test/lab has the tests
// under a running systemd.
package packaging

import (
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

const configFile = "etc/blockhouse/clusterd.toml"

// shell runs a script with the arguments $1, $2 and so on, in the root of the tree and without a
// terminal.
func shell(t *testing.T, script string, args ...string) (string, error) {
	t.Helper()
	cmd := exec.Command("bash", append([]string{"-eo", "pipefail", "-c", script, "bash"}, args...)...)
	cmd.Dir, cmd.Env = release.Root(t), append(os.Environ(), "LC_ALL=C")
	out, err := cmd.CombinedOutput()
	return string(out), err
}

func must(t *testing.T, script string, args ...string) string {
	t.Helper()
	out, err := shell(t, script, args...)
	if err != nil {
		t.Fatalf("%s %q: %v\n%s", script, args, err, out)
	}
	return out
}

// buildRecorder returns a directory that has testdata/recorder under the names of our binaries.
func buildRecorder(t *testing.T) string {
	t.Helper()
	testproc.NeedRoot(t, "to run maintainer scripts in a scratch root")
	testproc.Need(t, "busybox", "dpkg", "rpm")
	bin := t.TempDir()
	if err := (testproc.Program{Package: "./testdata/recorder", Static: true}).Build(bin + "/clusterd"); err != nil {
		t.Fatal(err)
	}
	must(t, `cd "$1"; ln clusterd clusteradm; ln clusterd mkfs-gfs`, bin)
	return bin
}

// buildPackage packages the binaries in bin as "deb" or "rpm", and returns the file.
func buildPackage(t *testing.T, format, version, bin string) string {
	t.Helper()
	return buildPackageOf(t, release.Root(t), format, version, bin)
}

// buildPackageOf is like buildPackage with the scripts and files of the source tree in the directory source.
func buildPackageOf(t *testing.T, source, format, version, bin string) string {
	t.Helper()
	dist := t.TempDir()
	must(t, `cd "$5"; VERSION=$2 ARCH= BIN=$3 HOST_BIN=$3 DIST=$4 packaging/build-package "$1"`, format, version, bin, dist, source)
	return strings.TrimSpace(must(t, `ls "$1"/*`, dist))
}

// root is a scratch root with BusyBox, in which the recorder replaces the tools of the system.
type root struct {
	t   *testing.T
	dir string
}

func newRoot(t *testing.T, recorder string) *root {
	t.Helper()
	r := &root{t, t.TempDir()}
	must(t, `cd "$1"
mkdir -p usr/{bin,sbin,lib} {dev,proc,etc,tmp} run/{systemd/system,blockhouse} var/{tmp,lib/dpkg/{info,updates}}
ln -s usr/{bin,sbin,lib} .
touch calls dev/null var/lib/dpkg/status
echo root:x:0:0::/:/bin/sh >etc/passwd
echo root:x:0: >etc/group
cp "$(command -v busybox)" usr/bin
for name in sh chmod cp grep ls mkdir mv readlink rm sed sleep sort timeout; do ln -s busybox usr/bin/$name; done
for name in systemctl deb-systemd-{helper,invoke} getent groupadd useradd; do ln "$2/clusterd" usr/bin/$name; done`,
		r.dir, recorder)
	return r
}

// mountProc gives the root a /proc, in which the scripts find the workers.
func (r *root) mountProc() { r.mount("proc", "/proc", "proc", syscall.MS_RDONLY) }

// share makes a directory of the machine available under the same path in the root.
func (r *root) share(dir string) { r.mount(dir, dir, "", syscall.MS_BIND) }

func (r *root) mount(source, dir, kind string, flags uintptr) {
	r.t.Helper()
	if err := os.MkdirAll(r.dir+dir, 0o755); err != nil {
		r.t.Fatal(err)
	}
	if err := syscall.Mount(source, r.dir+dir, kind, flags, ""); err != nil {
		r.t.Fatal(err)
	}
	r.t.Cleanup(func() {
		if err := syscall.Unmount(r.dir+dir, syscall.MNT_DETACH); err != nil {
			r.t.Error(err)
		}
	})
}

// These command lines act on the root $1. The root has no other packages, hence --nodeps. The
// --refuse option overrides a dpkg.cfg that answers the conffile prompt.
const (
	dpkg = `dpkg --root "$1" --log /dev/null --force-unsafe-io --refuse-confold,confdef,confnew `
	rpm  = `rpm --root "$1" --dbpath /var/lib/rpm --nodeps `
)

// result has the output of a package manager, and the commands that the package's scripts have run.
type result struct{ output, calls string }

// run runs a command line that must succeed. Its $1 is the root, and args follow.
func (r *root) run(command string, args ...string) result {
	r.t.Helper()
	r.write("calls", "")
	output := must(r.t, command, append([]string{r.dir}, args...)...)
	if strings.Contains(output, "scriptlet failed") { // rpm only warns
		r.t.Fatalf("%s:\n%s", command, output)
	}
	return result{output, r.read("calls")}
}

const missing = "(missing)"

// read returns the text of a file in the root, or missing.
func (r *root) read(name string) string {
	text, err := os.ReadFile(filepath.Join(r.dir, name))
	if os.IsNotExist(err) {
		return missing
	} else if err != nil {
		r.t.Fatal(err)
	}
	return string(text)
}

// write replaces a file in the root, or removes it if text is missing.
func (r *root) write(name, text string) {
	r.t.Helper()
	path := filepath.Join(r.dir, name)
	err := os.MkdirAll(filepath.Dir(path), 0o755)
	if err == nil && text == missing {
		err = os.Remove(path)
	} else if err == nil {
		err = os.WriteFile(path, []byte(text), 0o644)
	}
	if err != nil {
		r.t.Fatal(err)
	}
}

func (r *root) expect(name, want string) {
	r.t.Helper()
	if got := r.read(name); got != want {
		r.t.Errorf("%s has %q, want %q", name, got, want)
	}
}
