package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/clusterformat"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/internal/release"
)

// TestPackageUpgrade takes three machines with systemd from the package of the previous release to that
// of this tree, back, and forward again. It then switches the format and restarts the workers. Clients
// write to a LUN, to GFS2 and to MariaDB throughout. They never repeat a request, so one failure fails
// the test.
func TestPackageUpgrade(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	testproc.Need(t, "mariadbd", "mariadb")
	w := &workday{site: newSite(t, layout{nodes: 3, lease: longLease})}
	l := w.lab
	installRelease := l.buildPreviousRelease(t)
	l.Build("./test/lab/cmd/labjournal")
	l.Build("./test/lab/cmd/labwriter")
	w.formCluster(installRelease, "")
	n1 := w.nodes[0]
	n1.MustRun(`clusteradm volume create db --size 256M --replicas 2 --timeout 5m
clusteradm service add db --volume db --mkfs ext4 --fs /srv/db --ip 192.0.2.50/24 --mariadb --timeout 9m`)
	n1.MustRun("clusteradm fs create shared --size 256M --mount /srv/shared --timeout 9m")
	n1.MustRun("clusteradm volume create raw --size 128M --replicas 2 --timeout 5m")
	// This service has no process, so a restart of clusterd finds its cgroup empty.
	n1.MustRun("clusteradm service add agent --ocf heartbeat:Dummy,state=/run/agent.state --timeout 5m")
	w.settle()
	w.owner.MustRun(`mariadb -S /run/mysqld/db.sock -e "CREATE USER app@'%' IDENTIFIED BY 'secret'; GRANT ALL ON *.* TO app@'%';
CREATE DATABASE app; CREATE TABLE app.t (n INT PRIMARY KEY)"`)

	// Each writer appends its acknowledgments to /lab/NAME.acked. The database's client stops at the first error.
	const (
		journal = "labjournal -to $(clusteradm disk attach raw -o name --timeout 5m) -slots 32768 -notes /lab/lun.acked "
		mariadb = "mariadb --no-defaults -h 192.0.2.50 -u app -psecret --skip-reconnect --batch --unbuffered -N app"
	)
	writers := map[string]*Cmd{
		"lun": n1.Start(journal + "-direct -pause 100ms -stop /lab/stop"),
		"db": w.other.Start(`for ((n = 1; ; n++)); do [ ! -e /lab/stop ] || break; echo "INSERT INTO t VALUES ($n); SELECT $n;"; sleep 0.5; done |
` + mariadb + " >>/lab/db.acked"),
	}
	for _, g := range w.nodes {
		writers[g.Name()] = g.Start(fmt.Sprintf("exec labwriter -pause 1s /srv/shared/log %s 1 >>/lab/%[1]s.acked", g.Name()))
	}
	passed := func(step string) {
		t.Helper()
		w.awaitHealth()
		w.checkAddresses("198.51.100.") // release 0.4.0 takes the first address, and an upgrade must not change it
		for name, writer := range writers {
			l.awaitAcknowledgment(name, writer)
		}
		w.step("%s", step)
	}
	passed("the writers run")

	w.undisturbed(func() {
		for _, install := range []string{installPackage, installRelease, installPackage} {
			for _, g := range w.nodes {
				g.MustRun(install + "; [ /proc/$(systemctl show -P MainPID clusterd)/exe -ef /usr/sbin/clusterd ]")
				passed(g.Name() + " runs " + strings.TrimSpace(g.MustRun("clusterd --version")))
			}
		}
		await(w.site, n1, "upgrade status", func(u api.Upgrade) string { return unless(u.Format.Possible == clusterformat.Newest, u) })
		n1.MustRun("clusteradm upgrade run")
		await(w.site, n1, "upgrade status", func(u api.Upgrade) string { return unless(u.Format.InForce == clusterformat.Newest, u) })
		passed(fmt.Sprintf("format %d is active", clusterformat.Newest))

		// The command exits with 9, because old workers remain.
		t.Log(n1.MustRun("rc=0; clusteradm upgrade restart-workers || rc=$?; test $rc = 9"))
		u, err := query[api.Upgrade](n1, "upgrade status")
		if err != nil || slices.ContainsFunc(u.Nodes, func(n api.UpgradeNode) bool { return !slices.Equal(n.OldWorkers, []string{"locks"}) }) {
			t.Fatalf("GFS2 must keep only the locks worker of each node: %+v, %v", u, err)
		}
		passed("the workers have restarted")
	})

	if agent, err := query[api.Service](n1, "service show agent"); err != nil || len(agent.Failures) > 0 {
		t.Errorf("the service without a process has failed: %+v, %v", agent.Failures, err)
	}
	n1.MustRun("clusteradm service stop agent --timeout 5m")

	n1.MustRun("touch /lab/stop")
	for _, name := range []string{"lun", "db"} {
		if out, err := writers[name].Wait(machineWait); err != nil {
			t.Fatalf("writer %s: %v\n%s", name, err, out)
		}
	}
	for _, g := range w.nodes {
		writer := writers[g.Name()]
		l.awaitAcknowledgment(g.Name(), writer)
		if err := writer.Signal(syscall.SIGKILL); err != nil {
			t.Fatal(err)
		}
		_, _ = writer.Wait(machineWait)
	}

	// The data is read on other machines or past the caches. A GFS2 writer may not have noted its last record.
	n1.MustRun("clusteradm disk detach raw")
	lun := w.nodes[1].MustRun(journal + "-check")
	w.other.MustRun("clusteradm service move db " + w.other.Name() + " --timeout 9m")
	w.other.MustRun(mariadb + " -e 'SELECT n FROM t ORDER BY n' | cmp - /lab/db.acked")
	w.onEach(`echo 3 >/proc/sys/vm/drop_caches
for n in n1 n2 n3; do
	sed -n "s/^$n //p" /srv/shared/log >/tmp/found
	head -n $(wc -l </lab/$n.acked) /tmp/found | cmp - /lab/$n.acked
done`)
	if fenced := w.fenced(); len(fenced) > 0 {
		t.Errorf("fenced %v:\n%s", fenced, n1.MustRun("clusteradm fence history"))
	}
	if !t.Failed() {
		t.Logf("PROOF no request failed and no write was lost; LUN: %s; rows and GFS2 records: %s", strings.TrimSpace(lun),
			strings.TrimSpace(n1.MustRun("cd /lab; wc -l db.acked n?.acked | head -n -1 | xargs")))
	}
}

// unless returns "" if done is set, and otherwise the state as a text for await.
func unless(done bool, state any) string {
	if done {
		return ""
	}
	return fmt.Sprintf("%+v", state)
}

// buildPreviousRelease puts the Debian package of the previous release into the shared directory, and returns
// the command that installs it.
func (l *Lab) buildPreviousRelease(t *testing.T) string {
	t.Helper()
	previous := release.Previous(t)
	bin := previous.Bin(t)
	cmd := exec.Command("packaging/build-package", "deb")
	cmd.Dir = previous.Source(t)
	cmd.Env = append(os.Environ(), "VERSION="+previous.Version, "ARCH=", "BIN="+bin, "HOST_BIN="+bin,
		"DIST="+filepath.Join(l.Share, "release"))
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("build the package of release %s: %v\n%s", previous.Version, err, out)
	}
	return "dpkg -i /lab/release/*.deb"
}

// awaitAcknowledgment waits until the file NAME.acked in the shared directory has grown. It fails the test
// if the file's writer has exited.
func (l *Lab) awaitAcknowledgment(name string, writer *Cmd) {
	l.t.Helper()
	size := func() int64 {
		info, err := os.Stat(filepath.Join(l.Share, name+".acked"))
		if err != nil {
			return 0
		}
		return info.Size()
	}
	before := size()
	testwait.Until(l.t, "writer "+name+" receives an acknowledgment", machineWait, func() bool {
		select {
		case <-writer.Done():
			l.t.Fatalf("writer %s has failed: %s", name, tail(writer.Output()))
		default:
		}
		return size() > before
	})
}
