package quorum

import (
	"context"
	"crypto/rand"
	"encoding/json"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/leader"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
	"github.com/blockhouse-san/blockhouse/node/feature"
	"github.com/blockhouse-san/blockhouse/node/feature/volumes"
)

// pathArbiterCheck is the internal route on which a node checks whether it can use an arbiter.
const pathArbiterCheck = "/v1/cluster/arbiter-check"

// voting handles the API requests that configure voting.
type voting struct {
	feature.Deps
	disk *voters.Disk
}

// NewVoting returns the feature that configures the voters and the arbiter.
func NewVoting(deps feature.Deps, disk *voters.Disk) feature.Feature {
	vo := &voting{Deps: deps, disk: disk}
	return feature.Feature{
		Routes:      vo.routes,
		Loops:       feature.Loops(deps.Votes.Follow),
		LeaderTasks: []leader.Task{deps.InfrequentTask("transfer leadership if the quorum disk heuristics fail", vo.stepDown)},
	}
}

// resigned handles voters.RouteResign on the leader. It demotes the calling voter.
func (vo *voting) resigned(ctx context.Context, _ api.Principal, _ api.None) (api.Done, error) {
	node := httpapi.CallerOf(ctx).ID.Name
	if v := vo.Raft.Configuration().Voters(); len(v) != 2 || !slices.Contains(v, node) || node == vo.Self().Node {
		return api.Done{}, api.Errorf(api.CodeRefused, "",
			"%s cannot give up its vote, because it is not one of exactly two voters", node)
	}
	if me, _ := vo.Record(vo.Self().Node); !me.Active() {
		return api.Done{}, api.Errorf(api.CodeRefused, "", "%s cannot give up its vote, because the other voter is not a member", node)
	}
	return api.Done{APIVersion: api.Version}, vo.Votes.Demote(ctx, node, "its control process is stopping")
}

var routeArbiterCheck = httpapi.NodeRoute[arbiter.Spec, api.Done]("POST", pathArbiterCheck, api.ForMembers)

func (vo *voting) arbiterCheck(ctx context.Context, _ api.Principal, spec arbiter.Spec) (api.Done, error) {
	return api.Done{APIVersion: api.Version}, vo.Votes.Check(ctx, spec)
}

// arbiterSet configures or removes the arbiter for two voters.
func (vo *voting) arbiterSet(ctx context.Context, _ api.Principal, q api.ArbiterSet) (api.Done, error) {
	old := vo.Votes.Setting(voters.ArbiterSetting)
	if q.Off {
		if old.Value == "" {
			return api.Done{APIVersion: api.Version, Index: vo.Cluster().Index(), Message: "no arbiter is configured"}, nil
		}
		res, err := vo.Apply(ctx, settings.Set{Key: voters.ArbiterSetting, Version: old.Version})
		return httpapi.Done(res, err, "arbiter removed; with two voters, neither can now continue alone")
	}
	spec, err := arbiter.ParseSpec(q.Address, q.Secret)
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm quorum two-node --help", "%v", err)
	}
	if n := vo.Raft.Configuration().Voters(); len(n) > 2 {
		return api.Done{}, api.Errorf(api.CodeRefused, "clusteradm quorum show",
			"the cluster has %d voters (%s) and decides by majority; an arbiter is only useful with two voters", len(n),
			strings.Join(n, ", "))
	}
	if err := vo.Votes.Check(ctx, spec); err != nil {
		return api.Done{}, err
	}
	var others []localnode.Peer
	vo.Cluster().Read(func(v machines.View) {
		for _, x := range v.Members.State().List() {
			if x.Name != vo.Self().Node && x.Active() && (x.Roles.Voter || x.Roles.Witness) {
				others = append(others, localnode.PeerOf(x.Name, x.Addresses))
			}
		}
	})
	for _, p := range others {
		if _, err := api.Call(ctx, vo.Client(p), routeArbiterCheck, spec); err != nil {
			return api.Done{}, err
		}
	}
	err = vo.Votes.Close(ctx, spec) // closed until both voters have stored the setting
	if err != nil {
		return api.Done{}, api.Errorf(api.CodeConflict, "", "arbiter %s: %v", spec.Address, err)
	}
	s := voters.Arbiter{Address: spec.Address}
	if spec.Secret != "" {
		key, err := vo.Keys.ClusterKey(ctx)
		if err != nil {
			return api.Done{}, err
		}
		if s.Sealed, err = key.Seal(voters.ArbiterSetting, []byte(spec.Secret), rand.Reader); err != nil {
			return api.Done{}, err
		}
		s.Key = key.ID()
	}
	b, err := json.Marshal(s)
	if err != nil {
		return api.Done{}, err
	}
	res, err := vo.Apply(ctx, settings.Set{Key: voters.ArbiterSetting, Value: string(b), Version: old.Version})
	if err != nil {
		return api.Done{}, err
	}
	state := "now breaks ties between two voters; run clusteradm quorum show to see when both nodes are voters"
	if len(vo.Raft.Configuration().Voters()) == 2 && !vo.awaitArbiter(ctx) {
		state = "is configured, but cannot break a tie yet; run clusteradm quorum show to see when it is ready"
	}
	return api.Done{APIVersion: api.Version, Index: res.Index, Message: "arbiter " + spec.Address + " " + state}, nil
}

// awaitArbiter waits briefly until the arbiter is ready, and reports whether it is.
func (vo *voting) awaitArbiter(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, 5*time.Second)
	defer cancel()
	for vo.Clock.Sleep(ctx, 50*time.Millisecond) == nil {
		if vo.Votes.Ready() {
			return true
		}
	}
	return false
}

// expectedSet sets the desired number of voters.
func (vo *voting) expectedSet(ctx context.Context, _ api.Principal, q api.ExpectedVotes) (api.Done, error) {
	var may []string
	vo.Cluster().Read(func(v machines.View) {
		for _, x := range v.Members.State().List() {
			if x.Status == members.Member && (x.Roles.Voter || x.Roles.Witness) {
				may = append(may, x.Name)
			}
		}
	})
	old := vo.Votes.Setting(voters.VotersSetting)
	refuse := func(next, format string, a ...any) (api.Done, error) {
		return api.Done{}, api.Errorf(api.CodeRefused, next, "cannot set the expected votes to %d: %s", q.Votes,
			fmt.Sprintf(format, a...))
	}
	switch n := q.Votes; {
	case n == 2:
		return refuse("clusteradm quorum two-node --arbiter HOST --token-file FILE",
			"neither of two voters is a majority on its own; a two-node cluster needs an arbiter instead")
	case n < 1 || n > 5 || n%2 == 0:
		return refuse("clusteradm quorum expected-votes 3",
			"must be 1, 3 or 5, because an even number tolerates no more failures than the odd number below it, "+
				"and each voter slows down every change")
	case n/2+1 > len(may):
		return refuse("clusteradm token create", "a quorum would need %d votes, but only %d nodes can vote (%s)", n/2+1,
			len(may), strings.Join(may, ", "))
	case n == 1 && vo.Votes.Setting(voters.ArbiterSetting).Value != "":
		return refuse("clusteradm quorum two-node --off", "an arbiter is configured, which requires two voters")
	}
	res, err := vo.Apply(ctx,
		settings.Set{Key: voters.VotersSetting, Value: strconv.Itoa(q.Votes), Version: old.Version})
	return httpapi.Done(res, err,
		fmt.Sprintf("expected votes set to %d; the voters are adjusted as nodes come online and catch up", q.Votes))
}

// routes registers the handlers that show and change the voting configuration.
func (vo *voting) routes(mux *httpapi.Router) {
	httpapi.Read(mux, api.RouteGetQuorum, func(ctx context.Context, _ api.Principal, _ api.None) (api.Quorum, error) {
		return volumes.VotersIn(vo.View(ctx)).Quorum, nil
	})
	httpapi.Change(mux, api.RouteSetArbiter, vo.arbiterSet)
	httpapi.Change(mux, api.RouteSetExpectedVotes, vo.expectedSet)
	httpapi.Change(mux, voters.RouteResign, vo.resigned)
	httpapi.Direct(mux, routeArbiterCheck, vo.arbiterCheck)
}

// stepDown transfers leadership to a voter that passes its quorum disk heuristics, if this node
// fails its own.
func (vo *voting) stepDown(context.Context) {
	score, need, fit := vo.disk.Fit()
	if fit {
		return
	}
	me := vo.Self().Node
	for _, v := range vo.Raft.Configuration().Voters() {
		rec, known := vo.Record(v)
		s := vo.disk.NodeState(v, rec.Incarnation)
		if _, alive := vo.Table.Applied(localnode.MemberOf(&rec)); v == me || !known || !alive || s == nil ||
			s.State != api.QDiskAlive || s.Score < s.MinScore {
			continue
		}
		vo.Lead.TransferLeadership(v, fmt.Sprintf("the quorum disk heuristics of %s score %d, but %d is required", me,
			score, need))
		return
	}
}
