package lockspaces

import (
	"cmp"
	"context"
	"fmt"
	"slices"

	"github.com/blockhouse-san/blockhouse/membership/fsm/fencing"
	"github.com/blockhouse-san/blockhouse/membership/fsm/lockspace"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// recordReplay commits a node's attempt to replay a journal, and emits an event for it. gfs2 makes
// every host try the replay, and the hosts that come later find the journal clean and also report
// success. Their reports are dropped.
func (lo *lockspaces) recordReplay(ctx context.Context, from string, b ipc.LockspaceRequest) (uint64, error) {
	lo.replaying.Lock()
	defer lo.replaying.Unlock()
	var redundant bool
	lo.Cluster().Read(func(v machines.View) {
		if sp := v.Locks.State().Spaces[b.Space]; sp != nil {
			history, _ := v.Fencing.History(0, 0)
			redundant = replayedByOther(sp.Replays[b.Journal], from, history)
		}
	})
	if redundant {
		return lo.Cluster().Index(), nil
	}
	res, err := lo.Apply(ctx, lockspace.Replayed{Member: lockspace.Member{Node: from, Incarnation: b.Incarnation, Space: b.Space},
		Journal: b.Journal, Now: lo.Clock.Wall(), Done: b.Done})
	if err = cmp.Or(err, res.Err); err != nil {
		return 0, err
	}
	text := fmt.Sprintf("node %s replayed journal %d of filesystem %s", from, b.Journal, b.Space)
	if !b.Done {
		text = fmt.Sprintf("node %s did not replay journal %d of filesystem %s: "+
			"another node is replaying it, or the replay failed", from, b.Journal, b.Space)
	}
	lo.Event("gfs.replayed", text, map[string]any{"node": from, "journal": b.Journal, "lockspace": b.Space, "done": b.Done})
	return res.Index, nil
}

// replayedByOther reports whether last is a successful replay by another node, and no node has been
// fenced since.
func replayedByOther(last lockspace.Replay, node string, history []fencing.Record) bool {
	return last.Done && last.Node != node && !slices.ContainsFunc(history, func(h fencing.Record) bool {
		return h.Event == fencing.EventFenced && h.At.After(last.At)
	})
}
