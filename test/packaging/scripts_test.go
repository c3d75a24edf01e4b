package packaging

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// stateChange matches the recorded commands that change the state of a unit.
var stateChange = regexp.MustCompile(`(?m)^(systemctl|deb-systemd-invoke) .*\b(start|restart|stop|enable|disable) .*\n`)

func (r result) expectChanges(t *testing.T, want string) {
	t.Helper()
	if got := strings.Join(stateChange.FindAllString(r.calls, -1), ""); got != want {
		t.Errorf("the scripts ran:\n%swant only these changes:\n%soutput:\n%s", r.calls, want, r.output)
	}
}

// manager has the command lines of a package manager, and the changes that each must make to units.
// The command line state prints the package's status and version, and any file that was changed.
type manager struct{ format, install, remove, state, installed, upgraded, removed string }

var managers = []manager{
	{format: "deb", install: dpkg + `-i "$2"`, remove: dpkg + "-r blockhouse",
		state:     dpkg + `-s blockhouse | grep -E '^(Status|Version):'; ` + dpkg + "--verify blockhouse",
		installed: "deb-systemd-invoke start clusterd.service\n",
		upgraded:  "deb-systemd-invoke restart clusterd.service\n",
		removed:   "deb-systemd-invoke stop clusterd-services.service clusterd-lvm.service clusterd.service\n"},
	{format: "rpm", install: rpm + `-U "$2"`, remove: rpm + "-e blockhouse",
		state:     `rpm --root "$1" --dbpath /var/lib/rpm -q blockhouse; ` + rpm + "--verify blockhouse",
		installed: "systemctl --no-reload enable clusterd.service\nsystemctl start clusterd.service\n",
		upgraded:  "systemctl try-restart clusterd.service\n",
		removed: "systemctl stop clusterd-services.service clusterd-lvm.service clusterd.service\n" +
			"systemctl --no-reload disable clusterd.service\n"},
}

// TestScripts shares its packages between the subtests, because building them takes most of the time.
func TestScripts(t *testing.T) {
	recorder := buildRecorder(t)
	releases := release.All(t)
	newest := releases[len(releases)-1]
	source := newest.Source(t)
	for _, m := range managers {
		// A comparison of strings would take these versions for a downgrade.
		older, newer := buildPackage(t, m.format, "9.0.0+9.gb", recorder), buildPackage(t, m.format, "9.0.0+10.ga", recorder)
		t.Run(m.format+"/running node", func(t *testing.T) { m.testRunningNode(t, newRoot(t, recorder), older, newer) })
		t.Run(m.format+"/deleted file", func(t *testing.T) {
			r := newRoot(t, recorder)
			r.run(m.install, older)
			r.write(configFile, missing)
			upgrade := r.run(m.install, newer)
			upgrade.expectChanges(t, "")
			r.expect(configFile, missing)
			if !strings.Contains(upgrade.output, "clusterd was not restarted") {
				t.Errorf("the upgrade does not report the missing file:\n%s", upgrade.output)
			}
		})
		t.Run(m.format+"/mount that requires clusterd", func(t *testing.T) {
			r := newRoot(t, recorder)
			r.run(m.install, older)
			r.write("required-by", "RequiredBy=srv-data.mount\n")
			upgrade := r.run(m.install, newer)
			upgrade.expectChanges(t, "systemctl --job-mode=ignore-requirements try-restart clusterd.service\n"+
				"systemctl start clusterd-lvm.service\n")
			if !strings.Contains(upgrade.output, "x-systemd.after") {
				t.Errorf("the upgrade does not name the edit of fstab:\n%s", upgrade.output)
			}
		})
		released := buildPackageOf(t, source, m.format, newest.Version, recorder) // an upgrade also runs the old package's scripts
		t.Run(m.format+"/from the newest release", func(t *testing.T) {
			const edited = "name = \"san1\"\n"
			r := newRoot(t, recorder)
			r.run(m.install, released)
			r.write(configFile, edited)
			r.run(m.install, newer).expectChanges(t, m.upgraded)
			r.expect(configFile, edited)
		})
		t.Run(m.format+"/preinstall", func(t *testing.T) { m.testPreinstall(t, recorder, released, newer) })
		if m.format == "deb" {
			t.Run("deb/from releases", func(t *testing.T) { testUpgradeOfConffile(t, recorder, newer) })
			for _, from := range releases {
				if from.Format < 4 {
					t.Run("deb/cluster of "+from.Version, func(t *testing.T) { m.testSkippedRelease(t, from, recorder, newer) })
				}
			}
		}
	}
}

func (m manager) testRunningNode(t *testing.T, r *root, older, newer string) {
	r.mountProc()
	install := r.run(m.install, older)
	install.expectChanges(t, m.installed)
	if !strings.Contains(install.calls, "\nuseradd --system") {
		t.Errorf("the web console has no account:\n%s", install.calls)
	}
	r.expect(configFile, must(t, "cat packaging/clusterd.toml"))

	const edited, volume = "name = \"san1\"\n", "var/lib/blockhouse/volumes/a.img"
	r.write(configFile, edited)
	r.write(volume, "data")
	r.write("etc/firewalld/zones/internal.xml", `<zone><service name="blockhouse"/></zone>`)
	worker := r.startProcess("run/blockhouse/storage.pid", "/usr/sbin/clusterd", "worker")
	bystander := r.startProcess("run/blockhouse/locks.pid", "/usr/bin/sleep", "3600") // it has reused a worker's PID

	upgrade := r.run(m.install, newer)
	upgrade.expectChanges(t, m.upgraded)
	const findMounts = "systemctl show --property=RequiredBy clusterd.service\n"
	if !strings.Contains(upgrade.calls, "daemon-reload\n"+findMounts+m.upgraded+"clusteradm disk update-units\n") {
		t.Errorf("the upgrade ran:\n%s", upgrade.calls)
	}
	if !running(worker) {
		t.Error("the upgrade has stopped the worker")
	}

	r.run(m.remove).expectChanges(t, m.removed)
	if running(worker) || !running(bystander) {
		t.Errorf("after the removal, the worker runs: %t; the other process runs: %t", running(worker), running(bystander))
	}
	r.expect("usr/sbin/clusterd", missing)
	r.expect("usr/share/blockhouse", missing)
	r.expect("etc/firewalld/services/blockhouse.xml", must(t, "cat packaging/firewalld.xml"))

	r.run(m.install, newer)
	r.expect(configFile, edited)
	if m.format == "deb" {
		r.run(dpkg + "--purge blockhouse")
		r.expect("etc/blockhouse", missing)
	}
	r.expect(volume, "data")
}

// startProcess starts a process in the root, and records it in a PID file.
func (r *root) startProcess(pidFile string, args ...string) *testproc.Proc {
	r.t.Helper()
	p := testproc.Start(r.t, testproc.Spec{Name: filepath.Base(pidFile), Args: append([]string{"chroot", r.dir}, args...)})
	r.write(pidFile, fmt.Sprintf(`{"pid":%d,"start":1}`, p.PID()))
	testwait.Until(r.t, fmt.Sprintf("%q has started", args), time.Minute, func() (bool, string) {
		program, _ := os.Readlink(fmt.Sprintf("/proc/%d/exe", p.PID()))
		return strings.HasPrefix(program, r.dir), p.Output()
	})
	return p
}

// running reports whether a process has not exited. A zombie has no executable.
func running(p *testproc.Proc) bool {
	_, err := os.Readlink(fmt.Sprintf("/proc/%d/exe", p.PID()))
	return err == nil
}

// releasedPackage returns a package with the maintainer scripts and the conffile of a release. The
// conffile of 0.1.0 was generated, so another text replaces it.
func releasedPackage(t *testing.T, version string) string {
	t.Helper()
	dir := t.TempDir()
	must(t, `show() { git --git-dir .git show "$1:packaging/$2"; }
mkdir -p "$1"/p/{DEBIAN,etc/blockhouse}
for f in postinst prerm postrm; do show "$3" $f >"$1/p/DEBIAN/$f"; done
if [ "$2" = 0.1.0 ]; then echo '# defaults'; else show "$3" clusterd.toml; fi >"$1/p/$4"
cd "$1"
echo "/$4" >p/DEBIAN/conffiles
printf '%s\n' 'Package: blockhouse' "Version: $2" "Architecture: $(dpkg --print-architecture)" \
	'Maintainer: test' 'Description: test' >p/DEBIAN/control
chmod 755 p/DEBIAN p/DEBIAN/p*
dpkg-deb -b p old.deb`, dir, version, release.Find(t, version).Commit, configFile)
	return dir + "/old.deb"
}

// testUpgradeOfConffile upgrades from the releases in which clusterd.toml was a conffile.
func testUpgradeOfConffile(t *testing.T, recorder, current string) {
	const install, edited = dpkg + `-i "$2"`, "name = \"san1\"\n"
	released := map[string]string{"0.2.0": releasedPackage(t, "0.2.0"), "0.3.0": releasedPackage(t, "0.3.0")}
	versions := []string{"0.2.0"}
	if testproc.Selected(t, testproc.Soak) {
		released["0.1.0"], versions = releasedPackage(t, "0.1.0"), []string{"0.1.0", "0.2.0", "0.3.0"}
	}
	for _, version := range versions {
		for _, text := range []string{"", edited, missing} { // "" leaves the file unedited
			r := newRoot(t, recorder)
			r.run(install, released[version])
			if text != "" {
				r.write(configFile, text)
			}
			before := r.read(configFile)
			if out := r.run(install, current).output; strings.Contains(out, "warning") {
				t.Errorf("upgrade from %s with %q:\n%s", version, text, out)
			}
			r.expect(configFile, before)
		}
	}

	// Between these two releases dpkg does ask, and the current package completes that failed upgrade.
	r := newRoot(t, recorder)
	r.run(install, released["0.2.0"])
	r.write(configFile, edited)
	if out, err := shell(t, install, r.dir, released["0.3.0"]); err == nil || !strings.Contains(out, "conffile prompt") {
		t.Fatalf("the test would not detect a prompt: %v\n%s", err, out)
	}
	r.run(install, current)
	r.expect(configFile, edited)
}
