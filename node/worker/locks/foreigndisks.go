package locks

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/node/ipc"
	machine "github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// foreignDisks reports to the cluster that this node shares data with other hosts on foreign disks,
// which are disks that the cluster's targets do not serve. Target-level fencing cannot revoke the
// node's access to those disks. The node gets no lock for such data until the cluster has recorded
// that fact (fencing.BeyondKey).
type foreignDisks struct {
	w     *worker
	srv   requester
	names *initiators

	mu struct {
		sync.Mutex
		life  uint64          // the node incarnation in which the reports were made
		disks map[string]bool // reported LUNs; the cluster serves them or knows that it does not
		all   bool            // other disks were reported, which covers all disks
	}
}

// requester is implemented by ipc.Server.
type requester interface {
	Request(ctx context.Context, kind string, body any) (ipc.Reply, error)
}

// reported reports whether all the given disks have been reported to the cluster in this
// incarnation.
func (b *foreignDisks) reported(life uint64, on machine.Disks) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return life != 0 && life == b.mu.life &&
		(b.mu.all || !on.Others && !slices.ContainsFunc(on.LUNs, func(x string) bool { return !b.mu.disks[x] }))
}

// report reports that this node may write to an object on the given disks, and returns once the
// cluster has recorded that.
func (b *foreignDisks) report(ctx context.Context, what string, on machine.Disks) error {
	if len(on.LUNs) > 0 && !on.Others {
		if err := b.names.report(ctx); err != nil {
			return err
		}
	}
	s, _ := b.w.latest()
	if b.reported(s.Incarnation, on) {
		return nil
	}
	q := ipc.LockspaceRequest{Incarnation: s.Incarnation, Why: what}
	if !on.Others {
		q.LUNs = on.LUNs
	}
	if _, err := b.srv.Request(ctx, ipc.LocksBeyond, q); err != nil {
		return fmt.Errorf("report the disks of %s to the cluster: %w", what, err)
	}

	b.mu.Lock()
	defer b.mu.Unlock()
	if b.mu.life != s.Incarnation {
		b.mu.life, b.mu.disks, b.mu.all = s.Incarnation, map[string]bool{}, false
	}
	b.mu.all = b.mu.all || on.Others
	for _, x := range on.LUNs {
		b.mu.disks[x] = true
	}
	return nil
}

// lvmlockd is the name prefix of the kernel lockspaces that LVM2's own lvmlockd creates.
const lvmlockd = "lvm_"

// byUUID matches the lockspace names of clustered md arrays and of ocfs2. A gfs2 name is shorter.
var byUUID = regexp.MustCompile(`^(?i)[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$`)

// reportLockspace reports the disks of the object that hosts share through a kernel lockspace: a
// gfs2, a volume group, an md array or an ocfs2.
func (b *foreignDisks) reportLockspace(ctx context.Context, name string) error {
	if group, ok := strings.CutPrefix(name, lvmlockd); ok && group != "global" {
		on, _, complete := disksOf(group)
		on.Others = on.Others || !complete // lvmlockd does not announce its activations, so a missing disk may be used later
		return b.report(ctx, "volume group "+group, on)
	}
	if byUUID.MatchString(name) { // their disks are not looked up
		return b.report(ctx, "the array or filesystem "+name, machine.Disks{Others: true})
	}
	on, err := machine.MountedOn(name)
	if err != nil || len(on.LUNs) == 0 && !on.Others {
		return err
	}
	return b.report(ctx, "filesystem "+name, on)
}
