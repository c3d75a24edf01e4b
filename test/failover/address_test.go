package failover

import (
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/initiator"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
	"github.com/blockhouse-san/blockhouse/scsi"
	"github.com/blockhouse-san/blockhouse/test/e2e/cluster"
)

const floatingIP = "10.81.0.50"

// adm runs clusteradm on the leader until its output contains want.
func (r *rig) adm(command, want string) {
	r.t.Helper()
	r.Wait(fmt.Sprintf("%s prints %q", command, want), time.Minute, func() (bool, string) {
		out, err := r.Leader().Command(r.t.Context(), "clusteradm "+command)
		return strings.Contains(out, want) && (want != "" || err == nil), out
	})
}

// atAddress returns the nexus of a host at the floating address.
func (r *rig) atAddress(host string) *nexus {
	x := r.host(host)[0]
	x.node = &cluster.Node{Name: "the floating address", IP: floatingIP}
	return x
}

func (x *nexus) write() scsi.Status {
	x.r.t.Helper()
	_, status := x.do(scsi.Write(0, 1, false), make([]byte, 4096), nil)
	return status
}

func (r *rig) hasAddress(n *cluster.Node) bool {
	out, err := r.port[n.Name].Node().Run("ip", "-4", "-o", "addr", "show", "to", floatingIP)
	return err == nil && out != ""
}

// otherThan returns the node that follows n.
func (r *rig) otherThan(n *cluster.Node) *cluster.Node {
	if n == r.Nodes[0] {
		return r.Nodes[1]
	}
	return r.Nodes[0]
}

// guest writes to one LUN through the floating address. Like QEMU, it reconnects indefinitely and
// takes every status other than a unit attention for an I/O error.
type guest struct {
	mu       sync.Mutex
	lastDone time.Time
	pause    time.Duration
	failure  error
}

func (r *rig) startGuest(lun scsi.LUN) *guest {
	g := &guest{lastDone: time.Now()}
	cfg := r.host(fmt.Sprint("guest", lun))[0].cfg
	cfg.NopInterval, cfg.NopTimeout = time.Second, 5*time.Second
	var wg sync.WaitGroup
	r.t.Cleanup(wg.Wait)
	wg.Go(func() {
		var acknowledged uint64
		for ctx := r.t.Context(); ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
			attempt, cancel := context.WithTimeout(ctx, time.Second)
			s, err := initiator.Login(attempt, floatingIP+":3260", r.iqn, cfg)
			cancel()
			if err == nil {
				g.use(ctx, s, lun, &acknowledged)
				s.Cut()
			}
		}
	})
	g.awaitWrite(r)
	return g
}

// use checks that the last acknowledged write is on the disk, and then writes until the session ends.
func (g *guest) use(ctx context.Context, s *initiator.Session, lun scsi.LUN, acknowledged *uint64) {
	block := make([]byte, 4096)
	run := func(c scsi.CDB, dir scsi.Direction, out, in []byte) bool {
		for {
			res, err := s.Exec(ctx, lun, c.Bytes(), dir, out, in)
			var failed *initiator.StatusError
			switch {
			case err != nil:
				return false
			case res.Status == scsi.StatusGood:
				return true
			case !errors.As(res.Err(), &failed) || failed.Sense == nil || failed.Sense.Key != scsi.UnitAttention:
				g.fail(fmt.Errorf("LUN %d: %w", lun, res.Err()))
				return false
			}
		}
	}
	if !run(scsi.Read(0, 1), scsi.DirIn, nil, block) {
		return
	}
	if got := binary.BigEndian.Uint64(block); got < *acknowledged {
		g.fail(fmt.Errorf("LUN %d has write %d, but write %d was acknowledged", lun, got, *acknowledged))
	}
	for ; ; time.Sleep(5 * time.Millisecond) {
		binary.BigEndian.PutUint64(block, *acknowledged+1)
		if !run(scsi.Write(0, 1, false), scsi.DirOut, block, nil) {
			return
		}
		*acknowledged++
		g.mu.Lock()
		g.pause, g.lastDone = max(g.pause, time.Since(g.lastDone)), time.Now()
		g.mu.Unlock()
	}
}

func (g *guest) fail(err error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.failure = err
}

// awaitWrite waits for the guest's next write, and returns its longest pause since the previous call.
func (g *guest) awaitWrite(r *rig) (pause time.Duration) {
	r.t.Helper()
	began := time.Now().Add(200 * time.Millisecond)
	var failure error
	r.Wait("the guest writes", time.Minute, func() (bool, string) {
		g.mu.Lock()
		defer g.mu.Unlock()
		if failure = g.failure; failure == nil && g.lastDone.Before(began) {
			return false, fmt.Sprint("the last write was at ", g.lastDone)
		}
		pause, g.pause = g.pause, 0
		return true, ""
	})
	if failure != nil {
		r.t.Fatalf("the guest got an I/O error: %v", failure)
	}
	return pause.Round(10 * time.Millisecond)
}

// TestTargetAddress moves a target with three LUNs more often than a back-off would allow, and then
// kills its primary. In the soak tier, the primary also freezes and loses power.
func TestTargetAddress(t *testing.T) {
	r := newRig(t, 3, 3)
	for address, want := range map[string]string{
		"10.81.0.2": "it belongs to node n2", "10.81.0.100/24": "it is in use", "10.82.0.50/24": "no storage node can take it",
		"10.81.0.255": "the first or last address",
	} {
		r.adm("target create other --address "+address, want)
	}
	r.adm("target show other", "not found")
	r.adm("lun create second --target disks --lun 2 --size 8M --replicas 3", "")
	r.adm("target address disks "+floatingIP+"/24", floatingIP+":3260,20001")
	r.adm("lun create third --target disks --lun 3 --size 8M --replicas 3 -o wide", "iscsi://"+floatingIP+":3260/"+r.iqn+"/3")
	r.adm("portal takeover n1 "+floatingIP+" serve", "it is the floating address of target")
	r.adm("portal list "+r.primary().Name, floatingIP+":3260")
	guests := []*guest{r.startGuest(1), r.startGuest(2), r.startGuest(3)}
	measure := func(event string) {
		t.Helper()
		var pause time.Duration
		for _, g := range guests {
			pause = max(pause, g.awaitWrite(r))
		}
		t.Logf("PROOF %s: I/O paused for %v", event, pause)
	}

	for range 8 {
		from := r.primary()
		r.handover(r.otherThan(from).Name)
		if measure("planned move"); r.hasAddress(from) {
			t.Fatalf("%s still has the address", from.Name)
		}
	}
	events := []string{"killed node"}
	if testproc.Selected(t, testproc.Soak) {
		frozen := r.primary()
		frozen.Signal(syscall.SIGSTOP)
		measure("frozen node")
		frozen.Signal(syscall.SIGCONT)
		events = append(events, "power loss")
	}
	for _, event := range events {
		r.healthy(2 * time.Minute)
		r.adm("status --check", "")
		measure("return of a node")
		lost := r.primary()
		if event == "power loss" {
			r.port[lost.Name].Down()
		}
		lost.PowerCut()
		measure(event)
		r.port[lost.Name].Up()
		lost.Start()
	}

	r.adm("target address disks none --force", "")
	for _, n := range r.Nodes {
		r.Wait(n.Name+" drops the address", time.Minute, func() (bool, string) { return !r.hasAddress(n), "" })
	}
}

// TestVolumeOfAnotherNodeCannotJoinAnAddress tries each command that adds a volume to a group.
func TestVolumeOfAnotherNodeCannotJoinAnAddress(t *testing.T) {
	r := newRig(t, 3, 1)
	other := r.otherThan(r.primary()).Name
	r.adm("target address disks "+floatingIP, "")
	r.adm("target create second", "")
	r.adm("lun create far --target second --size 1M --if-not-exists --node "+other, "")
	for _, command := range []string{"lun create far --target disks", "lun create new --target disks --size 1M --node " + other,
		"target address second " + floatingIP} {
		r.adm(command, "must share a primary")
	}
}

// TestAddressSurvivesARestore checks that a saved cluster has the address of a target and its port.
func TestAddressSurvivesARestore(t *testing.T) {
	r := newRig(t, 1, 1)
	n, dir := r.Nodes[0], t.TempDir()
	err := os.WriteFile(filepath.Join(dir, "passphrase"), []byte("correct horse\n"), 0o600)
	if err != nil {
		t.Fatal(err)
	}
	file := fmt.Sprintf("%s/saved --passphrase-file %s/passphrase", dir, dir)
	r.adm("target address disks "+floatingIP+"/24", "")
	r.adm("cluster save "+file, "")
	n.Shutdown()
	err = os.RemoveAll(filepath.Join(n.Dir, "data", "raft"))
	if err != nil {
		t.Fatal(err)
	}
	n.Start()
	r.Wait("the restore", 2*time.Minute, func() (bool, string) {
		out, err := n.Command(t.Context(), "clusteradm init --restore "+file+" --yes-i-reset-them n1")
		return err == nil, out
	})
	r.adm("target show disks", floatingIP+":3260,20001")
	r.startGuest(1)
}

// TestReservationsAtAddress reserves through the floating address, moves the address, and resumes the
// frozen old node. Only the holder of the reservation may write.
func TestReservationsAtAddress(t *testing.T) {
	r := newRig(t, 3, 3)
	r.adm("target address disks "+floatingIP, "")
	holder, other := r.atAddress("holder"), r.atAddress("other")
	good := func(what string, status scsi.Status) {
		t.Helper()
		if status != scsi.StatusGood {
			t.Fatalf("%s: %s", what, status)
		}
	}
	onlyHolderWrites := func(when string) {
		t.Helper()
		good("the holder's write "+when, holder.write())
		if status := other.write(); status != scsi.StatusReservationConflict {
			t.Fatalf("another host's write %s: %s", when, status)
		}
	}
	good("register", holder.prout(scsi.SARegister, 0, 0, 0xa))
	good("reserve", holder.prout(scsi.SAReserve, scsi.PRWriteExclusive, 0xa, 0))
	r.handover(r.otherThan(r.primary()).Name)
	onlyHolderWrites("after a handover")

	// freeze moves the address away from a node that still has the hosts' sessions.
	freeze := func(meanwhile func()) {
		old := r.primary()
		old.Signal(syscall.SIGSTOP)
		holder.s, other.s = nil, nil
		meanwhile()
		old.Signal(syscall.SIGCONT)
		r.healthy(2 * time.Minute)
		r.awaitAllInSync(2 * time.Minute)
		onlyHolderWrites("after the old node has resumed")
	}
	freeze(func() {
		r.Wait("another node has the address", time.Minute, r.addressLeaves(r.holderOfAddress()))
		onlyHolderWrites("after a failover")
	})

	good("unregister", holder.prout(scsi.SARegister, 0, 0xa, 0))
	reserve := func() {
		c, err := scsi.Decode([]byte{byte(scsi.OpReserve6), 0, 0, 0, 0, 0})
		if err != nil {
			t.Fatal(err)
		}
		_, status := holder.do(c, nil, nil)
		good("RESERVE", status)
	}
	reserve()
	freeze(func() {
		r.Wait("another node has the address", time.Minute, r.addressLeaves(r.holderOfAddress()))
		reserve() // RESERVE ends with its session, so the host repeats it
	})
}

func (r *rig) holderOfAddress() *cluster.Node {
	for _, n := range r.Nodes {
		if r.hasAddress(n) {
			return n
		}
	}
	return nil
}

// addressLeaves returns a condition that holds once the floating address is on another node than from.
func (r *rig) addressLeaves(from *cluster.Node) func() (bool, string) {
	return func() (bool, string) {
		n := r.holderOfAddress()
		return n != nil && n != from, "the address has not moved"
	}
}

// TestAddressExpiryIsMissed checks that a frozen node keeps the address if the address has no lifetime.
func TestAddressExpiryIsMissed(t *testing.T) {
	testproc.Tier(t, testproc.Soak)
	r := newStoppedRig(t, 3, 3)
	for _, n := range r.Nodes {
		n.Env = append(n.Env, testproc.MutationEnv+"="+string(mutation.AddressExpires))
	}
	r.begin()
	r.adm("target address disks "+floatingIP, "")
	r.atAddress("host").write()
	old := r.holderOfAddress()
	old.Signal(syscall.SIGSTOP)
	defer old.Signal(syscall.SIGCONT)
	frozen := time.Now()
	r.Wait("the successor cannot take the address", time.Minute, func() (bool, string) {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		s, err := api.Get[api.Status](ctx, r.otherThan(old).API(), api.PathStatus)
		text := fmt.Sprint(err, cluster.JSON(s.Problems))
		return time.Since(frozen) > 6*time.Second && strings.Contains(text, string(api.ProblemPortalTakeoverFailed)), text
	})
}
