//go:build bench

package lab

import (
	"flag"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testwait"
)

var (
	benchLease  = flag.String("lease", "1s", "the node lease; the default needs an idle machine")
	benchKills  = flag.Int("kills", 3, "the number of failovers of each cluster manager")
	benchRounds = flag.Int("rounds", 21, "the number of alternating throughput measurements")

	benchSnapshots = flag.Int("snapshots", 9, "the number of snapshots that are measured with and without previous versions")
)

// plainNFSD is an init script for the kernel's server with its defaults, in a guest without systemd.
const plainNFSD = `#!/bin/sh -e
case $1 in
start)
	mkdir -p /run/rpc_pipefs
	mountpoint -q /proc/fs/nfsd || mount -t nfsd nfsd /proc/fs/nfsd
	mountpoint -q /run/rpc_pipefs || mount -t rpc_pipefs sunrpc /run/rpc_pipefs
	exportfs -r; nfsdcld; rpc.mountd
	# Clients reclaim their locks only from a server with the same name.
	unshare --uts sh -c 'hostname plain; rpc.nfsd 32' ;;
stop) rpc.nfsd 0 ;;
status) grep -qs '^[1-9]' /proc/fs/nfsd/threads || exit 3 ;;
esac
`

// TestSharesBench is `make bench NAME=shares`. It compares a share with a plain nfsd on the same
// filesystem, and its failover with that of Pacemaker's nfsserver agent on two guests of the same kind. Both
// cluster managers have a fence device that confirms at once.
func TestSharesBench(t *testing.T) {
	testproc.Need(t, "corosync", "pacemakerd", "ping")
	n := newNASLab(t, *benchLease, 1)
	n.writeFile("nfsd", plainNFSD)
	n.useInstantFencing()
	n.admin(createOffice)
	n.clients[0].MustRun(mountNFS("office"))
	n.compareThroughput()

	ours := n.medianFailover(nasAddress, "/mnt/office", n.servers, n.revive)
	p := n.startPacemaker()
	theirs := n.medianFailover("10.99.0.70", "/mnt/theirs", p.servers, p.revive)
	t.Logf("PROOF from the kill to the next write: %.1f s with a lease of %s, Pacemaker %.1f s, ratio %.2f (goal: at most 0.4)",
		ours, *benchLease, theirs, ours/theirs)
}

// TestSharesBenchVersions is a part of `make bench NAME=shares`. It compares the first write after a snapshot
// on a service with 50 shares, with 16 previous versions and without any.
func TestSharesBenchVersions(t *testing.T) {
	const shares, versions = 50, 16
	n := newNASLabWithServers(t, "30s", 1, 1)
	n.admin(strings.Replace(createOffice, "host1,host2", "host1", 1))
	for i := 1; i < shares; i++ {
		if _, err := api.Post[api.Share](t.Context(), n.c.Leader().API(), api.PathShares, api.ShareCreate{Name: fmt.Sprint("s", i),
			Service: "office", Settings: api.ShareSettings{NFS: &[]api.ShareExport{{Network: "10.99.0.0/24", Access: "rw"}}}}); err != nil {
			t.Fatal(err)
		}
	}
	n.step("the shares exist")
	for i := range versions {
		n.admin(fmt.Sprint("snapshot create office old", i))
		time.Sleep(time.Second) // each version needs its own second
	}
	n.clients[0].MustRun(mountNFS("office"))
	for i := range versions { // a busy guest needs half a minute for each disk
		n.await("office", "has another version", func(s api.Share) bool { return len(s.Versions) > i })
	}
	newest := slices.Max(n.awaitVersions(versions))
	n.step("the versions exist")
	with := n.medianFirstWrite("versions", func(snapshot string) {
		// The write waits for the new version, because that is when the exports change.
		newest = slices.Max(n.await("office", "shows "+snapshot, func(s api.Share) bool {
			return len(s.Versions) == versions && slices.Max(s.Versions) > newest
		}).Versions)
	})
	n.admin("service edit office --set nas:versions=0 --timeout 4m")
	n.awaitVolumes("office")
	plain := n.medianFirstWrite("plain", func(string) { time.Sleep(time.Second) })
	t.Logf("PROOF the first write after a snapshot: %.1f ms with %d shares of %d versions, %.1f ms without versions, ratio %.2f "+
		"(goal: at most 2)", with, shares, versions, plain, with/plain)
	if with > 2*plain {
		t.Error("previous versions slow NFS down")
	}
}

// medianFirstWrite takes snapshots, and calls settle after each. It returns the median number of
// milliseconds in which an NFS client then creates, writes and closes a file.
func (n *nasLab) medianFirstWrite(prefix string, settle func(snapshot string)) float64 {
	n.clients[0].MustRun("touch /mnt/office/" + prefix) // this waits for the end of the grace period
	var times []float64
	for i := range *benchSnapshots {
		name := fmt.Sprint(prefix, i)
		n.admin("snapshot create office " + name)
		settle(name)
		out := n.clients[0].MustRun("began=${EPOCHREALTIME/.}; echo text >/mnt/office/" + name + "; echo $((${EPOCHREALTIME/.} - began))")
		microseconds, err := strconv.ParseFloat(strings.TrimSpace(out), 64)
		if err != nil {
			n.t.Fatal(err)
		}
		times = append(times, microseconds/1000)
	}
	n.step("%s: the first writes take %.1f ms", prefix, times)
	slices.Sort(times)
	return times[len(times)/2]
}

func (n *nasLab) writeFile(name, text string) {
	if err := os.WriteFile(filepath.Join(n.l.Share, name), []byte(text), 0o755); err != nil {
		n.t.Fatal(err)
	}
}

func (n *nasLab) compareThroughput() {
	client := n.clients[0]
	n.servers[0].MustRun(`dir=/srv/blockhouse-nas/office/plain; mkdir -m 777 $dir
echo "$dir 10.99.0.0/24(rw,sync,no_subtree_check,fsid=0)" >/etc/exports; rpcbind; /lab/nfsd start`)
	client.MustRun("mkdir /mnt/plain; mount -t nfs4 10.99.0.11:/ /mnt/plain; touch /mnt/plain/data")
	for _, load := range [][2]string{{"write", "if=/dev/zero conv=notrunc,fsync of"}, {"read", "of=/dev/null iflag=direct if"}} {
		var ratios []float64
		order := []string{"plain", "office"}
		for range *benchRounds {
			seconds := map[string]float64{}
			slices.Reverse(order)
			for _, dir := range order {
				began := time.Now()
				client.MustRun(fmt.Sprintf("dd bs=1M count=32 %s=/mnt/%s/data", load[1], dir))
				seconds[dir] = time.Since(began).Seconds()
			}
			ratios = append(ratios, seconds["plain"]/seconds["office"])
		}
		slices.Sort(ratios)
		n.t.Logf("PROOF %s throughput relative to a plain nfsd: median %.2f, quartiles %.2f and %.2f (goal: at least 0.95)",
			load[0], ratios[len(ratios)/2], ratios[len(ratios)/4], ratios[len(ratios)*3/4])
	}
	client.MustRun("umount /mnt/plain")
}

// medianFailover kills the active server several times, and returns the median number of seconds
// until a client with an open, locked file writes again. revive makes a killed server a standby.
func (n *nasLab) medianFailover(address, dir string, servers []*host, revive func(*host)) float64 {
	writer := n.hold(n.clients[0], dir+"/locked")
	var reachable, seconds []float64
	for i := range *benchKills {
		if i > 0 {
			revive(servers[(i-1)%2])
		}
		n.clients[0].MustRun(fmt.Sprintf("touch %s/%d; sleep 2", dir, i)) // this waits for the end of the grace period
		began := time.Now()
		n.kill(servers[i%2])
		testwait.Until(n.l.t, "the address responds", nasWait, func() bool {
			_, err := n.onHub("ping", "-c", "1", "-W", "0.2", address)
			return err == nil
		})
		reachable = append(reachable, time.Since(began).Seconds())
		n.awaitLines(writer)
		seconds = append(seconds, time.Since(began).Seconds())
	}
	n.step("failovers of %s: the address responds after %.1f s, and the client writes after %.1f s", dir, reachable, seconds)
	_ = writer.Signal(syscall.SIGKILL) // the unmount fails if the writer is left
	<-writer.Done()
	n.clients[0].MustRun("umount " + dir)
	n.kill(servers[*benchKills%2])
	slices.Sort(seconds)
	return seconds[len(seconds)/2]
}
