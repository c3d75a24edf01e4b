//go:build bench

package replica

import (
	"encoding/json"
	"fmt"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
	"github.com/blockhouse-san/blockhouse/test/lab"
)

// bootDatabaseRig creates the database and the disks on the host, and boots the guests.
func bootDatabaseRig(t *testing.T) *databaseRig {
	l := lab.New(t)
	l.Build("./cmd/clusterd")
	l.Build("./cmd/clusteradm")
	// Both systems start with the same filesystem image. Every block of every disk is allocated.
	dir := t.TempDir()
	script := fmt.Sprintf(`server="%s --datadir=$PWD/root/mysql"
mkdir root
mariadb-install-db --no-defaults --user=root --datadir=$PWD/root/mysql --innodb-log-file-size=48M
mariadbd $server --skip-networking --socket=$PWD/s --innodb-flush-log-at-trx-commit=0 &
trap "kill $!" EXIT
for i in $(seq 600); do [ -S s ] && break; sleep 0.1; done
%s --mysql-socket=$PWD/s prepare
trap - EXIT; kill $!; wait
mkfs.ext4 -q -b 4096 -E lazy_itable_init=0,lazy_journal_init=0 -d root "$0" %dM
for node in primary secondary; do
	for disk in a b; do dd if=/dev/zero of=$node-$disk bs=1M count=%d status=none; done
	mkfs.ext4 -q -b 4096 -m 0 -E nodiscard,lazy_itable_init=0,lazy_journal_init=0 $node-a
	dd if="$0" of=$node-b bs=1M conv=notrunc status=none
	sync $node-a $node-b
done`, serverOptions, strings.Join(sysbenchLoad(), " "), databaseMiB, backingMiB)
	cmd := exec.Command("bash", "-euc", script, filepath.Join(l.Share, "database.img"))
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("create the database: %v\n%s", err, out)
	}
	bridge := l.Bridge("10.99.0.1/24")
	guest := func(name, ip string, disks ...string) lab.Config {
		c := lab.Config{Name: name, MemMB: 1024, Links: []lab.Link{{Bridge: bridge, CIDR: ip + "/24"}}, Lifetime: time.Hour}
		for _, d := range disks {
			c.Disks = append(c.Disks, filepath.Join(dir, name+"-"+d))
		}
		return c
	}
	// The guests get the host's CPUs in turn, so with two CPUs the primary has one to itself.
	g := l.Boot(guest("database", databaseIP), guest("primary", primaryIP, "a", "b"), guest("secondary", secondaryIP, "a", "b"))
	return &databaseRig{t: t, lab: l, guests: [3]*lab.Guest(g)}
}

// onBoth runs a script in both storage guests concurrently. $self and $other are their addresses.
func (r *databaseRig) onBoth(script string) {
	r.t.Helper()
	const addresses = "PATH=$PATH:/lib/drbd self=%s other=%s\n"
	secondary := r.guests[2].Start(fmt.Sprintf(addresses, secondaryIP, primaryIP) + script)
	r.guests[1].MustRun(fmt.Sprintf(addresses, primaryIP, secondaryIP) + script)
	if out, err := secondary.Wait(lab.DefaultTimeout); err != nil {
		r.t.Fatalf("secondary: %v\n%s", err, out)
	}
}

// startCluster forms a cluster of both storage guests, and exports a volume with the database. The
// Raft log is not on the volume's disk, so that only the volume's flushes are counted. The profile
// wan allows for the guests' slow system calls.
func (r *databaseRig) startCluster(s *stack) {
	r.onBoth(fmt.Sprintf(`mkdir /tmp/disk; mount /dev/%s /tmp/disk; mkdir /tmp/disk/volumes
cat >/tmp/clusterd.toml <<END
name = "$HOSTNAME"
data_dir = "/tmp/data"
profile = "wan"
[listen]
api = "$self:7420"
raft = "$self:7421"
gossip = "$self:7422"
iscsi = ["$self:3260"]
[storage]
dir = "/tmp/disk/volumes"
END
clusterd --config /tmp/clusterd.toml >/lab/clusterd-$HOSTNAME.log 2>&1 &
until [ -S /run/blockhouse/clusterd.sock ]; do kill -0 $! || { cat /lab/clusterd-$HOSTNAME.log; exit 1; }; sleep 0.2; done`, s.backing))
	primary, secondary := r.guests[1], r.guests[2]
	primary.MustRun("clusteradm init bench; clusteradm token create -q >/lab/token")
	secondary.MustRun(`clusteradm join "$(cat /lab/token)@` + primaryIP + `:7420"`)
	primary.MustRun(fmt.Sprintf(`clusteradm target create %[1]s
clusteradm acl open %[1]s
clusteradm lun create db --target %[1]s --lun 1 --size %[2]dM --replicas 2 --node primary,secondary
clusteradm volume handover db --to primary --stay`, s.iqn, databaseMiB))
	testwait.Until(r.t, "the volume is in sync", 2*time.Minute, func() bool { return redundant(r.volume()) })
	// No host has used the volume yet. As with DRBD, both replicas get the image directly.
	r.onBoth(`dd if=/lab/database.img of="$(echo /tmp/disk/volumes/*.img)" bs=4M oflag=direct conv=nocreat,notrunc,fsync status=none`)
}

func (r *databaseRig) volume() (v api.Volume) {
	out := r.guests[1].MustRun("clusteradm volume show db -o json 2>/dev/null")
	if err := json.Unmarshal([]byte(out), &v); err != nil {
		r.t.Fatalf("decode the volume: %v\n%s", err, out)
	}
	return v
}

func redundant(v api.Volume) bool {
	return v.State == "ready" && len(v.ISR) == 2 && v.Primary == "primary"
}

// startDRBD connects the storage guests with protocol C, and exports the device with a tgtd that
// uses direct I/O and flushes. Both disks have the same data, so DRBD skips its initial sync.
func (r *databaseRig) startDRBD(s *stack) {
	r.onBoth(fmt.Sprintf(`modprobe drbd usermode_helper=/bin/true
drbdmeta --force 0 v08 /dev/%[1]s internal create-md
drbdsetup-84 new-resource db
drbdsetup-84 new-minor db 0 0
drbdsetup-84 attach 0 /dev/%[1]s /dev/%[1]s internal
drbdsetup-84 connect db ipv4:$self:7789 ipv4:$other:7789 --protocol=C --ping-timeout=100
until grep -q cs:Connected /proc/drbd; do sleep 0.2; done`, s.backing))
	r.guests[1].MustRun(fmt.Sprintf(`PATH=$PATH:/lib/drbd
drbdsetup-84 new-current-uuid 0 --clear-bitmap
until grep -q ds:UpToDate/UpToDate /proc/drbd; do sleep 0.2; done
drbdsetup-84 primary 0
tgtd -f --iscsi portal=%s >/run/tgtd.log 2>&1 &
until tgtadm --mode system --op show >/dev/null 2>&1; do sleep 0.2; done
tgtadm --lld iscsi --mode target --op new --tid 1 -T %s
tgtadm --lld iscsi --mode logicalunit --op new --tid 1 --lun 1 -b /dev/drbd0 --bsoflags direct
for parameter in MaxRecvDataSegmentLength=262144 FirstBurstLength=262144 InitialR2T=No; do
	tgtadm --lld iscsi --mode target --op update --tid 1 -n ${parameter%%=*} -v ${parameter#*=}
done
tgtadm --lld iscsi --mode target --op bind --tid 1 -I ALL`, s.portal, s.iqn))
}

// startDatabases logs in to each stack's target, and starts a server on its disk.
func (r *databaseRig) startDatabases(stacks []*stack) {
	g := r.guests[0]
	g.StartInitiator("iqn.2026-01.org.blockhouse:database")
	for _, s := range stacks {
		g.MustRun(fmt.Sprintf("iscsiadm -m node -T %s -p %s -o new", s.iqn, s.portal))
		s.disk = filepath.Base(g.Login(s.iqn, s.portal, 1)[0])
		g.MustRun(fmt.Sprintf(`dir=/tmp/%[1]s; mkdir $dir; mount /dev/%[1]s $dir
mariadbd %[2]s --datadir=$dir/mysql --port=%[3]d --socket=$dir.sock --pid-file=$dir.pid >$dir.log 2>&1 &
until grep -qs 'ready for connections' $dir.log; do kill -0 $! || { cat $dir.log; exit 1; }; sleep 0.5; done`,
			s.disk, serverOptions, s.port))
	}
}

// checkReplicas fails the test unless both systems have two replicas in sync. Its result changes if
// either system has lost a replica since the last call, even briefly.
func (r *databaseRig) checkReplicas() string {
	v := r.volume()
	if !redundant(v) {
		r.t.Fatalf("the volume is %s, with the primary %q and the in-sync replicas %v", v.State, v.Primary, v.ISR)
	}
	// DRBD starts a new data generation when it loses its peer.
	generation := r.guests[1].MustRun(`grep -q 'cs:Connected .* ds:UpToDate/UpToDate C ' /proc/drbd || { cat /proc/drbd; exit 1; }
/lib/drbd/drbdsetup-84 get-gi 0 | cut -d: -f1`)
	return fmt.Sprintf("volume epoch %d, DRBD generation %s", v.Epoch, strings.TrimSpace(generation))
}
