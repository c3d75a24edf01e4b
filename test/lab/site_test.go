package lab

import (
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testnet"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

// machineWait limits each wait for a complete machine. It only detects hangs and does not check
// performance.
const machineWait = 10 * time.Minute

// installPackage installs or upgrades the package that buildPackage has made.
const installPackage = "dpkg -i /lab/blockhouse_*.deb"

// longLease is the lease of nodes that may be starved of CPU time. README.md explains when a test needs it.
const longLease = 20 * time.Second

// layout describes how a site differs from the ordinary one.
type layout struct {
	nodes int // nodes is the number of nodes.
	// lease replaces the default lease in clusterd.toml unless it is zero.
	lease time.Duration
	// dataDisks gives each node a disk of 500 GiB at /var/lib/blockhouse/volumes.
	dataDisks bool
	// host adds a machine that is not a node.
	host bool
	// storageFirst puts storage on the first interface, and management on the bridge over the second.
	storageFirst bool
	// nat replaces the management network with a private one for each node, in which the node is 10.0.2.15.
	nat bool
}

// site is a set of Debian machines with systemd. The nodes n1, n2 and so on have the addresses
// 198.51.100.N and the default route on their first interface, and 192.0.2.N on a bridge over the second.
// Their names resolve to the management addresses. The hub is .254 in both networks.
type site struct {
	t   *testing.T
	lab *Lab
	// management is nil in a layout with NAT.
	management, storage *testnet.Bridge
	nodes               []*Guest
	// host reaches only the storage network, and has the initiator name of the README's example.
	host *Guest
	// token is the last join token that a command of a page has printed.
	token string
	began time.Time
}

// newSite boots the machines, which do not have Blockhouse yet. Its package is in /lab.
func newSite(t *testing.T, lay layout) *site {
	t.Helper()
	testproc.Need(t, "systemctl", "networkctl", "dpkg", "apt-get", "script", "iscsid", "multipathd", "udevadm", "mkfs.ext4")
	s := &site{t: t, began: time.Now(), lab: New(t)}
	s.buildPackage(s.lab.Share, "")
	s.storage = s.lab.Bridge("192.0.2.254/24")
	if !lay.nat {
		s.management = s.lab.Bridge("198.51.100.254/24")
	}
	var cfgs []Config
	setup := smallMariaDB
	for i := 1; i <= lay.nodes; i++ {
		storage := Link{s.storage, fmt.Sprintf("192.0.2.%d/24", i)}
		management := Link{s.management, fmt.Sprintf("198.51.100.%d/24", i)}
		named := management
		if lay.nat {
			management, named = Link{s.lab.Bridge("10.0.2.2/24"), "10.0.2.15/24"}, storage
		}
		c := s.machine(fmt.Sprintf("n%d", i), 1024, management, storage)
		c.Gateway = management.Bridge
		if lay.storageFirst {
			slices.Reverse(c.Links)
		}
		if lay.dataDisks {
			c.Disks = append(c.Disks, s.ext4Disk(c.Name+"-data", "500G", "-N", "65536", "-J", "size=32"))
		}
		cfgs = append(cfgs, c)
		setup += fmt.Sprintf("echo %s %s >>/etc/hosts\n", strings.TrimSuffix(named.CIDR, "/24"), c.Name)
	}
	if lay.host {
		cfgs = append(cfgs, s.machine("abc", 384, Link{s.storage, "192.0.2.101/24"}))
	}
	guests := s.lab.Boot(cfgs...)
	s.nodes = guests[:lay.nodes]
	if lay.host {
		s.host = guests[lay.nodes]
	}

	if lay.dataDisks {
		setup += "echo /dev/ubdb /var/lib/blockhouse/volumes ext4 defaults >>/etc/fstab; mount --mkdir /var/lib/blockhouse/volumes\n"
	}
	if lay.lease != 0 { // the package keeps a file that exists
		setup += fmt.Sprintf("mkdir /etc/blockhouse; printf 'profile = \"wan\"\\n[lease]\\nttl = %q\\n' >/etc/blockhouse/clusterd.toml\n", lay.lease)
	}
	s.onEach(setup + "sync")
	s.step("the machines are up")
	return s
}

// newCluster boots a site with the long lease, installs the package, and forms the cluster demo on the
// storage network.
func newCluster(t *testing.T, nodes int) *site {
	t.Helper()
	s := newSite(t, layout{nodes: nodes, lease: longLease})
	s.formCluster(installPackage, "--address 192.0.2.1")
	return s
}

// formCluster installs a package with the given command, and forms the cluster demo.
func (s *site) formCluster(install, initFlags string) {
	s.t.Helper()
	s.onEach(install + "; sync")
	s.nodes[0].MustRun("clusteradm init demo " + initFlags + "; umask 077; clusteradm token create --uses 2 -q >/lab/token")
	for _, g := range s.nodes[1:] {
		g.MustRun("clusteradm join n1 --token-file /lab/token --timeout 5m")
	}
}

// buildPackage puts the Debian package into dir, with suffix appended to its version. It does what make deb
// does, but leaves bin/ alone, because other tests use that directory.
func (s *site) buildPackage(dir, suffix string) {
	s.t.Helper()
	cmd := exec.Command("bash", "-ec", `export VERSION=$(packaging/version)$SUFFIX
go build -ldflags "-s -w -X github.com/blockhouse-san/blockhouse/internal/version.Version=$VERSION" -o "$BIN/" ./cmd/...
HOST_BIN=$BIN packaging/build-package deb`)
	cmd.Dir = "../.."
	cmd.Env = append(os.Environ(), "CGO_ENABLED=0", "ARCH=", "BIN="+s.t.TempDir(), "DIST="+dir, "SUFFIX="+suffix)
	if out, err := cmd.CombinedOutput(); err != nil {
		s.t.Fatalf("build the package: %v\n%s", err, out)
	}
}

// machine describes a machine with a new system disk.
func (s *site) machine(name string, memMB int, links ...Link) Config {
	s.t.Helper()
	return Config{Name: name, MemMB: memMB, Links: links, Disks: []string{s.ext4Disk(name, "3G")}, Systemd: true, Nice: -5,
		Timeout: machineWait, Lifetime: 6 * time.Hour}
}

// ext4Disk returns a new sparse file with an empty filesystem.
func (s *site) ext4Disk(name, size string, options ...string) string {
	s.t.Helper()
	disk := filepath.Join(s.lab.Share, name+".disk")
	args := slices.Concat([]string{"-q", "-E", "nodiscard,lazy_itable_init=0"}, options, []string{disk, size})
	if out, err := exec.Command("mkfs.ext4", args...).CombinedOutput(); err != nil {
		s.t.Fatalf("%v: %s", err, out)
	}
	return disk
}

// smallMariaDB fits a database server into the memory of a guest.
const smallMariaDB = `mkdir -p /etc/mysql/mariadb.conf.d
printf '%s\n' '[mysqld]' innodb_buffer_pool_size=32M innodb_buffer_pool_size_max=64M innodb_log_file_size=16M \
	>/etc/mysql/mariadb.conf.d/99-lab.cnf
`

// step logs an event with the time since the site was created.
func (s *site) step(format string, a ...any) {
	s.t.Helper()
	s.t.Logf("%4.0f s: %s", time.Since(s.began).Seconds(), fmt.Sprintf(format, a...))
}

// onEach runs a script on all nodes at the same time.
func (s *site) onEach(script string) {
	s.t.Helper()
	var wg errgroup.Group
	for _, g := range s.nodes {
		wg.Go(func() error {
			if out, err := g.Run(script); err != nil {
				return fmt.Errorf("%s: %w\n%s", g.Name(), err, out)
			}
			return nil
		})
	}
	if err := wg.Wait(); err != nil {
		s.t.Fatal(err)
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
func await[T any](s *site, g *Guest, command string, pending func(T) string) (out T) {
	s.t.Helper()
	testwait.Until(s.t, "clusteradm "+command+" on "+g.Name(), machineWait, func() (err error) {
		if out, err = query[T](g, command); err == nil {
			why := pending(out)
			if why == "" {
				return nil
			}
			err = errors.New(why)
		}
		if g.Err() != nil {
			s.t.Fatalf("clusteradm %s on %s: %v", command, g.Name(), err)
		}
		time.Sleep(2 * time.Second) // a query takes CPU time from the guest
		return err
	})
	return out
}

// awaitHealth waits until every machine is online and status reports no problem.
func (s *site) awaitHealth() api.Status {
	s.t.Helper()
	return await(s, s.nodes[0], "status", func(st api.Status) string {
		if st.Health != api.HealthOK || len(st.Quorum.Online) != len(s.nodes) {
			return fmt.Sprintf("%s, with %v online: %+v", st.Health, st.Quorum.Online, st.Problems)
		}
		return ""
	})
}

// checkAddresses fails the test unless the cluster address of each node nN is the prefix followed by N.
func (s *site) checkAddresses(prefix string) {
	s.t.Helper()
	list := await(s, s.nodes[0], "node list", func(l api.List[api.Node]) string { return unless(len(l.Items) == len(s.nodes), l) })
	for _, n := range list.Items {
		if want := prefix + strings.TrimPrefix(n.Name, "n"); n.Raft != want+":7421" || n.API != want+":7420" || n.Gossip != want+":7422" {
			s.t.Fatalf("%s has the addresses %s, %s and %s, want %s", n.Name, n.Raft, n.API, n.Gossip, want)
		}
	}
}

// reboot reboots machines at the same time, as an administrator does.
func (s *site) reboot(gs ...*Guest) {
	s.t.Helper()
	for _, g := range gs {
		g.Start("systemctl reboot")
	}
	for _, g := range gs {
		err := g.AwaitReset(machineWait)
		s.checkShutdown(g)
		if err != nil {
			s.t.Fatal(err)
		}
	}
}

// checkShutdown fails the test if the machine has fenced itself, or if a process has ignored the
// last SIGTERM of a shutdown. systemd waits 90 seconds for such a process.
func (s *site) checkShutdown(g *Guest) {
	s.t.Helper()
	if line := regexp.MustCompile(`Sending SIGKILL to PID.*|` + selfFenceLine.String()).FindString(g.Console()); line != "" {
		s.t.Errorf("%s: %s", g.Name(), line)
	}
}

// pullPlug stops a machine without a shutdown.
func (s *site) pullPlug(g *Guest) {
	s.t.Helper()
	if err := g.Kill(); err != nil {
		s.t.Fatal(err)
	}
}

// powerOn boots a machine that is off.
func (s *site) powerOn(g *Guest) {
	s.t.Helper()
	s.nodes[slices.Index(s.nodes, g)] = g.Reboot()
}

// named returns the machine with the given name, and another machine.
func (s *site) named(name string) (g, other *Guest) {
	i := slices.IndexFunc(s.nodes, func(g *Guest) bool { return g.Name() == name })
	return s.nodes[i], s.nodes[(i+1)%len(s.nodes)]
}
