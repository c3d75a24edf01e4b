package locks

import (
	"context"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"

	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	machine "github.com/blockhouse-san/blockhouse/node/kernel"
	"github.com/blockhouse-san/blockhouse/node/link"
)

// beyond tells the cluster of what this node shares with other hosts on disks that the targets do not serve: their cut
// does not keep it from those. The node gets no lock for that before the cluster knows (fencing.BeyondKey).
type beyond struct {
	w   *worker
	srv requester

	mu struct {
		sync.Mutex
		life  uint64          // the incarnation of this node in which the cluster heard
		disks map[string]bool // of these LUNs: it serves them, or knows that it does not
		all   bool            // of others, and that is enough for all
	}
}

// requester is link.Server.
type requester interface {
	Request(ctx context.Context, kind string, body any) (link.Reply, error)
}

// knows tells whether the cluster has heard of all of them.
func (b *beyond) knows(life uint64, on machine.Disks) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return life != 0 && life == b.mu.life &&
		(b.mu.all || !on.Others && !slices.ContainsFunc(on.LUNs, func(x string) bool { return !b.mu.disks[x] }))
}

// tell returns once the cluster knows that this node may write to what lies on those disks.
func (b *beyond) tell(ctx context.Context, what string, on machine.Disks) error {
	s, _ := b.w.told()
	if b.knows(s.Incarnation, on) {
		return nil
	}
	q := link.LockspaceRequest{Incarnation: s.Incarnation, Why: what}
	if !on.Others {
		q.LUNs = on.LUNs
	}
	if _, err := b.srv.Request(ctx, link.LocksBeyond, q); err != nil {
		return fmt.Errorf("tell the cluster which disks have %s: %w", what, err)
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

// lvmlockd begins the names of the lockspaces that LVM2's own lvmlockd has in the kernel.
const lvmlockd = "lvm_"

// byUUID are the lockspaces of clustered md arrays and of ocfs2. The name of a gfs2 is shorter.
var byUUID = regexp.MustCompile(`^(?i)[0-9a-f]{8}(-?[0-9a-f]{4}){3}-?[0-9a-f]{12}$`)

// space tells of what hosts share by a lockspace of the kernel: a gfs2, a volume group, an array or an ocfs2.
func (b *beyond) space(ctx context.Context, name string) error {
	if s, _ := b.w.told(); s.Format < fencing.FormatWithBeyond {
		return nil // an older leader does not understand it, and mounts went without
	}
	if group, ok := strings.CutPrefix(name, lvmlockd); ok && group != "global" {
		on, _ := disksOf(group)
		return b.tell(ctx, "volume group "+group, on)
	}
	if byUUID.MatchString(name) { // which disks those have is not looked for
		return b.tell(ctx, "the array or filesystem "+name, machine.Disks{Others: true})
	}
	on, err := machine.MountedOn(name)
	if err != nil || len(on.LUNs) == 0 && !on.Others {
		return err
	}
	return b.tell(ctx, "filesystem "+name, on)
}
