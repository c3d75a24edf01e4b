package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testwait"
)

// machineWait limits each wait for a complete machine. It only detects hangs and does not check
// performance.
const machineWait = 10 * time.Minute

// installPackage installs or upgrades the package that buildPackage has made.
const installPackage = "dpkg -i /lab/blockhouse_*.deb"

// machines is a cluster of guests with systemd and the installed package.
type machines struct {
	t   *testing.T
	lab *Lab
	all []*Guest
}

// buildPackage puts the Debian package into the shared directory. It builds a copy of the tree,
// because other tests use bin/.
func (l *Lab) buildPackage(t *testing.T) {
	t.Helper()
	const script = `tar -C ../.. -c --exclude={./.git,./.cache,./bin,./dist} . | tar -C "$0" -x
make -C "$0" deb && mv "$0"/dist/blockhouse_*.deb "$1"`
	if out, err := exec.Command("bash", "-eo", "pipefail", "-c", script, t.TempDir(), l.Share).CombinedOutput(); err != nil {
		t.Fatalf("build the package: %v\n%s", err, out)
	}
}

// newMachines boots the machines n1, n2 and so on, installs the package, and forms the cluster demo.
func newMachines(t *testing.T, count int) *machines {
	t.Helper()
	return New(t).bootMachines(t, count, installPackage)
}

// bootMachines is like newMachines, with a command that installs another package.
func (l *Lab) bootMachines(t *testing.T, count int, install string) *machines {
	t.Helper()
	testproc.Need(t, "systemctl", "dpkg", "make", "iscsid", "multipathd", "udevadm", "mkfs.ext4")
	l.buildPackage(t)
	br := l.Bridge("192.0.2.254/24")
	var cfgs []Config
	for i := 1; i <= count; i++ {
		name := fmt.Sprintf("n%d", i)
		cfgs = append(cfgs, Config{Name: name, MemMB: 1024, Links: []Link{{br, fmt.Sprintf("192.0.2.%d/24", i)}},
			Disks: []string{l.ext4Disk(t, name)}, Systemd: true, Nice: -5, Timeout: machineWait, Lifetime: 6 * time.Hour})
	}
	m := &machines{t: t, lab: l, all: l.Boot(cfgs...)}
	// The lease is long, because the guests share few processors.
	m.onEach(`for i in 1 2 3; do echo "192.0.2.$i n$i" >>/etc/hosts; done
printf 'defaults {\n\tuser_friendly_names yes\n}\n' >/etc/multipath.conf
systemctl reload-or-restart multipathd
` + smallMariaDB + "\n" + install + `
printf 'profile = "wan"\n[lease]\nttl = "20s"\n' >>/etc/blockhouse/clusterd.toml
systemctl restart clusterd; sync`)
	m.all[0].MustRun("clusteradm init demo; umask 077; clusteradm token create --uses 2 -q >/lab/token")
	for _, g := range m.all[1:] {
		g.MustRun("clusteradm join n1 --token-file /lab/token --timeout 5m")
	}
	return m
}

// ext4Disk returns a new sparse file with an empty filesystem.
func (l *Lab) ext4Disk(t *testing.T, name string) string {
	t.Helper()
	disk := filepath.Join(l.Share, name+".disk")
	if out, err := exec.Command("mkfs.ext4", "-q", "-E", "nodiscard,lazy_itable_init=0", disk,
		"3G").CombinedOutput(); err != nil {
		t.Fatalf("%v: %s", err, out)
	}
	return disk
}

// smallMariaDB fits a database server into the memory of a guest.
const smallMariaDB = `mkdir -p /etc/mysql/mariadb.conf.d
printf '%s\n' '[mysqld]' innodb_buffer_pool_size=32M innodb_buffer_pool_size_max=64M innodb_log_file_size=16M \
	>/etc/mysql/mariadb.conf.d/99-lab.cnf`

// onEach runs a script on all machines at the same time.
func (m *machines) onEach(script string) {
	m.t.Helper()
	var wg errgroup.Group
	for _, g := range m.all {
		wg.Go(func() error {
			if out, err := g.Run(script); err != nil {
				return fmt.Errorf("%s: %w\n%s", g.Name(), err, out)
			}
			return nil
		})
	}
	if err := wg.Wait(); err != nil {
		m.t.Fatal(err)
	}
}

// query decodes the JSON output of a clusteradm command. It ignores the exit code, because that of
// status describes the cluster.
func query[T any](g *Guest, command string) (out T, err error) {
	text, err := g.Run("clusteradm " + command + " -o json 2>/tmp/query.err || [ ! -s /tmp/query.err ] || cat /tmp/query.err")
	if err == nil {
		err = json.NewDecoder(strings.NewReader(text)).Decode(&out)
	}
	if err != nil {
		return out, fmt.Errorf("%s on %s: %w\n%s", command, g.Name(), err, text)
	}
	return out, nil
}

// await repeats a query until pending returns "", and fails the test with its last text otherwise.
func await[T any](m *machines, g *Guest, command string, pending func(T) string) (out T) {
	m.t.Helper()
	testwait.Until(m.t, "clusteradm "+command+" on "+g.Name(), machineWait, func() (err error) {
		if out, err = query[T](g, command); err == nil {
			why := pending(out)
			if why == "" {
				return nil
			}
			err = errors.New(why)
		}
		if g.Err() != nil {
			m.t.Fatalf("clusteradm %s on %s: %v", command, g.Name(), err)
		}
		time.Sleep(2 * time.Second) // a query takes CPU time from the guest
		return err
	})
	return out
}

// awaitHealth waits until every machine is online and status reports no problem.
func (m *machines) awaitHealth() api.Status {
	m.t.Helper()
	return await(m, m.all[0], "status", func(s api.Status) string {
		if s.Health != api.HealthOK || len(s.Quorum.Online) != len(m.all) {
			return fmt.Sprintf("%s, with %v online: %+v", s.Health, s.Quorum.Online, s.Problems)
		}
		return ""
	})
}

// reboot reboots machines at the same time, as an administrator does.
func (m *machines) reboot(gs ...*Guest) {
	m.t.Helper()
	for _, g := range gs {
		g.Start("systemctl reboot")
	}
	for _, g := range gs {
		err := g.AwaitReset(machineWait)
		m.checkShutdown(g)
		if err != nil {
			m.t.Fatal(err)
		}
	}
}

// checkShutdown fails the test if the machine has fenced itself, or if a process has ignored the
// last SIGTERM of a shutdown. systemd waits 90 seconds for such a process.
func (m *machines) checkShutdown(g *Guest) {
	m.t.Helper()
	if line := regexp.MustCompile(`Sending SIGKILL to PID.*|` + selfFenceLine.String()).FindString(g.Console()); line != "" {
		m.t.Errorf("%s: %s", g.Name(), line)
	}
}

// powerOn boots a machine that is off.
func (m *machines) powerOn(g *Guest) {
	m.t.Helper()
	m.all[slices.Index(m.all, g)] = g.Reboot()
}

// named returns the machine with the given name, and another machine.
func (m *machines) named(name string) (g, other *Guest) {
	i := slices.IndexFunc(m.all, func(g *Guest) bool { return g.Name() == name })
	return m.all[i], m.all[(i+1)%len(m.all)]
}
