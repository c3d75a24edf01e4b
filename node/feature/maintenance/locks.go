package maintenance

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/clvm/lockd"
	"github.com/blockhouse-san/blockhouse/dlm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/status"
	"github.com/blockhouse-san/blockhouse/node/feature/filesystems"
	"github.com/blockhouse-san/blockhouse/node/sharedlv"
)

// lockQueryTime limits a query of a node's lock manager.
const lockQueryTime = 5 * time.Second

// ownSpaces returns the lockspaces of Blockhouse's own lock manager of which a node is a member.
func ownSpaces(st *lockspace.State, node string) (names []string) {
	for _, full := range st.Names() {
		if name, own := lockspace.OwnName(full); own && st.Spaces[full].Nodes[node] != nil {
			names = append(names, name)
		}
	}
	return names
}

func (m *maintenance) localSpaces() (names []string) {
	node := m.Self().Node
	m.Cluster().Read(func(v machines.View) { names = ownSpaces(v.Locks.State(), node) })
	return names
}

// locksOn returns the locks that a node holds in Blockhouse's own lock manager. Membership in a
// lockspace does not answer that, because a node keeps an unused lockspace for a minute.
func (m *maintenance) locksOn(ctx context.Context, p *status.View, node string) []api.Obstacle {
	if len(ownSpaces(p.Locks, node)) == 0 {
		return nil
	}
	if node == p.Node {
		return m.localLocks(ctx)
	}
	peer, err := m.Peer(node)
	if err != nil {
		return unknownLocks(node, err)
	}
	ctx, cancel := context.WithTimeout(ctx, 2*lockQueryTime)
	defer cancel()
	l, err := api.Call(ctx, m.Client(peer), routeHeldLocks, api.None{})
	if err != nil {
		return unknownLocks(node, err)
	}
	return l.Items
}

func unknownLocks(node string, err error) []api.Obstacle {
	return []api.Obstacle{{Kind: api.ObstacleLock, Why: fmt.Sprintf("cannot list the locks of %s: %v", node, err),
		Next: "clusteradm lock list"}}
}

// localLocks returns one obstacle for each lockspace in which this node holds or awaits locks.
func (m *maintenance) localLocks(ctx context.Context) (out []api.Obstacle) {
	node := m.Self().Node
	var managed []sharedlv.Name
	m.Cluster().Read(func(v machines.View) { managed = filesystems.LogicalVolumesOf(v, node) })
	err := m.withLockManager(ctx, func(ctx context.Context, c *dlm.Client) error {
		for _, space := range m.localSpaces() {
			all, err := c.Holders(ctx, space, "")
			if err != nil {
				return err
			}
			out = append(out, lockObstacles(node, space, all, managed)...)
		}
		return nil
	})
	if err != nil {
		return unknownLocks(node, err)
	}
	return out
}

// lockObstacles returns at most one obstacle for the locks of a node among the holders in a lockspace. A shutdown
// releases two kinds of lvm2's locks: the null lock of a started group, and the lock of a managed filesystem's volume.
func lockObstacles(node, space string, holders []dlm.Holder, managed []sharedlv.Name) []api.Obstacle {
	isLVM := strings.HasPrefix(space, "lvm_")
	holders = slices.DeleteFunc(holders, func(h dlm.Holder) bool {
		isManaged := func(lv sharedlv.Name) bool {
			return lockd.Space(lv.Group) == space && strings.HasPrefix(h.Note, lv.Volume+": ")
		}
		return h.Node != node || isLVM && h.Wants == dlm.None && (h.Held == dlm.NL || slices.ContainsFunc(managed, isManaged))
	})
	if len(holders) == 0 {
		return nil
	}
	first := holders[0]
	b := api.Obstacle{Kind: api.ObstacleLock, Name: space, Next: "clusteradm lock list",
		Why: fmt.Sprintf("%s holds or awaits the lock %q in lockspace %s", node, first.Resource, space)}
	if len(holders) > 1 {
		b.Why += fmt.Sprintf(", and %d more", len(holders)-1)
	}
	if isLVM && first.Owner != lockd.ServedOwner && first.Resource != lockd.GroupLock && first.Resource != lockd.GlobalLock {
		b.Next = "deactivate the logical volumes on " + node + " with lvchange -an; clusteradm lvm locks lists them"
	}
	return []api.Obstacle{b}
}

// leaveLockspaces makes this node leave its unused lockspaces, and returns an error if it remains a
// member of any. A node that is not a member holds no locks, and cannot get one before the Raft log
// has recorded that it joined again.
func (m *maintenance) leaveLockspaces(ctx context.Context) error {
	for end := m.Clock.Now().Add(lockQueryTime); ; {
		spaces := m.localSpaces()
		if len(spaces) == 0 {
			return nil
		}
		err := m.withLockManager(ctx, func(ctx context.Context, c *dlm.Client) error { return c.Tidy(ctx) })
		if err != nil {
			return fmt.Errorf("leave the unused lockspaces: %w", err)
		}
		if m.Clock.Now() > end {
			next := "clusteradm lock spaces"
			if strings.HasPrefix(spaces[0], "lvm_") { // a started group keeps its lockspace without any active volume
				next = "run vgchange --lockstop on " + m.Self().Node + " (and vgchange --lockstart after the restart)"
			}
			return api.Errorf(api.CodeRefused, next, "lockspace %s is in use on %s", spaces[0], m.Self().Node)
		}
		if err := m.Clock.Sleep(ctx, 100*time.Millisecond); err != nil {
			return err
		}
	}
}

func (m *maintenance) withLockManager(ctx context.Context, f func(context.Context, *dlm.Client) error) error {
	ctx, cancel := context.WithTimeout(ctx, lockQueryTime)
	defer cancel()
	c, err := dlm.TryOpen(ctx, filepath.Join(m.Config.RunDir, dlm.SocketName))
	if err != nil {
		return err
	}
	return errors.Join(f(ctx, c), c.Close())
}
