package voters

import (
	"context"
	"errors"
	"slices"
	"strings"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/race"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// This file keeps the quorum when a running voter is about to stop, leave, be removed or be fenced
// (SAFETY §6.25).

// RouteResign is the internal route on which a voter gives up its vote.
var RouteResign = httpapi.NodeRoute[api.None, api.Done]("POST", "/v1/cluster/resign", api.ForItself)

// settleTime is how long a departure is retried. Leadership has often only just been transferred, and the
// new leader has yet to receive responses from the voters and the arbiter.
const settleTime = 3 * time.Second

// retryWhileSettling calls try until it succeeds or settleTime has passed, and returns its last error.
func (vo *Votes) retryWhileSettling(ctx context.Context, try func() error) error {
	for end := vo.Clock.Now().Add(settleTime); ; {
		err := try()
		if err == nil || vo.Clock.Now() >= end || vo.Clock.Sleep(ctx, 50*time.Millisecond) != nil {
			return err
		}
	}
}

// Release prepares the cluster for the departure of another node, and runs on the leader. It demotes the
// node if the quorum needs its vote. It returns an error if the departure would stop the cluster.
func (vo *Votes) Release(ctx context.Context, node string) error {
	if node == vo.Self().Node {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "%s is the leader; another node must take over first", node)
	}
	var pair bool
	err := vo.retryWhileSettling(ctx, func() error {
		all := vo.Raft.Configuration().Voters()
		silent := slices.DeleteFunc(slices.Clone(all), func(v string) bool {
			return v == node || v == vo.Self().Node || vo.Raft.Answers(v)
		})
		pair = len(all) == 2
		switch remaining := len(all) - 1 - len(silent); {
		case !slices.Contains(all, node), remaining > len(all)/2:
			return nil
		case remaining <= (len(all)-1)/2:
			return api.Errorf(api.CodeRefused, "start "+silent[0]+"; if it is permanently lost, run "+advice.Run("node replace %s", silent[0]),
				"the cluster needs the vote of %s, because these voters do not respond: %s", node, strings.Join(silent, ", "))
		}
		return vo.Demote(ctx, node, "the node is about to leave Raft")
	})
	if err == nil || !pair {
		return err
	}
	if !vo.Raft.IsLeader() {
		return api.Errorf(api.CodeNoQuorum, "clusteradm quorum show", "take the vote from %s: %v", node, err)
	}
	if vo.canWin(ctx) {
		return nil
	}
	vo.Log.Warn("cannot take the vote from a departing node", zap.String("peer", node), zap.Error(err))
	remedy := "repeat this command"
	if rec, _ := vo.Record(node); !rec.Active() { // it can no longer confirm a change of the arbiter
		remedy = "unfence " + node + " and run clusteradm leave there"
	}
	if vo.Standing.Get().Arbiter.Address != "" {
		remedy = "repair the arbiter, or run clusteradm quorum two-node --off and then " + remedy
	}
	return api.Errorf(api.CodeRefused, "clusteradm quorum show", "the cluster needs the vote of %s, because no arbiter is ready; %s",
		node, remedy)
}

// Demote takes the vote from a node, and keeps the leader from promoting that node again immediately.
func (vo *Votes) Demote(ctx context.Context, node, why string) error {
	vo.Table.Resign(node)
	if err := vo.Change(ctx, raftlog.Change{Op: raftlog.OpDemote, ID: node}); err != nil {
		return err
	}
	vo.Log.Info("Raft voters changed", zap.String("op", string(raftlog.OpDemote)), zap.String("peer", node), zap.String("why", why))
	return nil
}

// canWin reads the record at the arbiter, and reports whether this node could win a tiebreak now.
func (vo *Votes) canWin(ctx context.Context) bool {
	id, st := vo.Self(), vo.Standing.Get()
	if st.Arbiter.Address == "" {
		return false
	}
	rec, err := vo.ask(ctx, st.Arbiter, checkSession, nil)
	return err == nil && rec.Judge(id.Cluster, race.Voter(id.Node, st.Number), st.Incarnation) == race.Free
}

// HasActivePeer reports whether another voter is a member of the cluster. An evicted or fenced voter
// may still take part in Raft, but it cannot serve and may be powered off at any time.
func (vo *Votes) HasActivePeer() bool {
	return slices.ContainsFunc(vo.Raft.Configuration().Voters(), func(v string) bool {
		rec, _ := vo.Record(v)
		return v != vo.Self().Node && rec.Active()
	})
}

// Resign gives up this node's vote before a planned stop of its control process, if the node is one
// of two voters. The other voter then continues alone immediately, without a tiebreak. If the other
// voter is not a member, it loses its vote instead, so that this node can start again without it.
func (vo *Votes) Resign(ctx context.Context) error {
	me, pair := vo.Self().Node, vo.Raft.Configuration().Voters()
	i := slices.Index(pair, me)
	if vo.Standing.Get().Arbiter.Address == "" || len(pair) != 2 || i < 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, settleTime)
	defer cancel()
	return vo.retryWhileSettling(ctx, func() error {
		switch {
		case vo.HasActivePeer():
			return vo.ToLeader(ctx, RouteResign.With(api.None{}), func() error { return errors.New("this node is still the leader") })
		case vo.Raft.IsLeader():
			return vo.Demote(ctx, pair[1-i], "the node is not a member, and the other voter is stopping")
		}
		return errors.New("the other voter is not a member")
	})
}
