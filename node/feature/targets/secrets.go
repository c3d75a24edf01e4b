package targets

import (
	"context"
	"crypto/rand"
	"encoding/base64"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// newSecret generates the secret for an incarnation of a node. It has 96 random bits, encoded as 16
// characters, which every initiator accepts (RFC 7143 9.2.1).
func (ac *Accounts) newSecret(ctx context.Context, node string, inc uint64) (*members.Secret, error) {
	key, err := ac.Keys.ClusterKey(ctx)
	if err != nil {
		return nil, err
	}
	b := make([]byte, 12)
	if _, err := rand.Read(b); err != nil {
		return nil, fmt.Errorf("generate the CHAP secret of node %s: %w", node, err)
	}
	s := &members.Secret{Incarnation: inc, Key: key.ID()}
	if s.Sealed, err = key.Seal(members.SecretOwner(node, inc), []byte(base64.RawURLEncoding.EncodeToString(b)),
		rand.Reader); err != nil {
		return nil, err
	}
	return s, nil
}

// NextSecret returns the secret that a members.Admit command must carry for a node, or nil if the
// node logs in by its initiator name alone.
func (ac *Accounts) NextSecret(ctx context.Context, node string, inc uint64) (*members.Secret, error) {
	need := false
	ac.Cluster().Read(func(v machines.View) {
		s := v.Members.State()
		if r := s.Members[node]; r != nil {
			need = s.NeedsSecret(r)
		}
	})
	if !need {
		return nil, nil
	}
	return ac.newSecret(ctx, node, inc)
}

func (ac *Accounts) nodeSecretSet(ctx context.Context, _ api.Principal, q api.NodeSecretSet) (api.Done, error) {
	if q.All == (len(q.Nodes) > 0) {
		return api.Done{}, api.Errorf(api.CodeUsage, "clusteradm node chap --help", "specify either node names or --all")
	}
	var todo []members.Record
	ac.Cluster().Read(func(v machines.View) {
		for _, x := range v.Members.State().List() {
			if q.All && x.InitiatorName != "" && x.Status != members.Left || slices.Contains(q.Nodes, x.Name) {
				todo = append(todo, x)
			}
		}
	})
	for _, n := range q.Nodes {
		if !slices.ContainsFunc(todo, func(x members.Record) bool { return x.Name == n }) {
			return api.Done{}, api.Errorf(api.CodeNotFound, "clusteradm node list", "node %q not found", n)
		}
	}
	var last fsm.Result
	var err error
	if q.All {
		// Set this first, so that no node is admitted without a secret in the meantime.
		if last, err = ac.Apply(ctx, members.SecretsForAll{On: q.On}); err != nil {
			return api.Done{}, err
		}
	}
	var changed []string
	for _, x := range todo {
		if (x.Secret != nil) == q.On {
			continue
		}
		c := members.SecretSet{Node: x.Name}
		if q.On {
			if c.Secret, err = ac.newSecret(ctx, x.Name, x.Incarnation); err != nil {
				return api.Done{}, err
			}
		}
		if last, err = ac.Apply(ctx, c); err != nil {
			return api.Done{}, err
		}
		changed = append(changed, x.Name)
	}
	ac.Settle(ctx, last.Index)
	msg := "nothing was changed: the nodes already have this setting"
	if names := strings.Join(changed, ", "); names != "" {
		msg = "per-node CHAP is off for " + names +
			"; logins now use only the initiator name and the CHAP accounts of the targets"
		if q.On {
			msg = "per-node CHAP is on for " + names +
				"; open sessions continue, but the next login needs the node's secret. Attached disks log in again " +
				"automatically. For other LUNs, run clusteradm node secret --write on each node, then log out and log in again"
		}
	}
	return httpapi.Done(fsm.Result{Index: max(last.Index, ac.Cluster().Index())}, nil, msg)
}

// nodeSecret returns this node's own secret, and only to local callers. It waits until the node has
// been admitted with the running kernel, because until then the recorded secret is the one that is
// about to be replaced.
func (ac *Accounts) nodeSecret(ctx context.Context, _ api.Principal, _ api.None) (api.NodeSecret, error) {
	ctx, cancel := context.WithTimeout(ctx, httpapi.TimeoutOf(ctx))
	defer cancel()
	me := ac.Self().Node
	for {
		err := ac.Current(ctx)
		var rec members.Record
		targets := []string{}
		ac.Cluster().Read(func(v machines.View) {
			rec, _ = v.Members.Get(me)
			for _, t := range v.Storage.State().ListTargets() {
				targets = append(targets, t.IQN)
			}
		})
		if err == nil && rec.Active() && rec.BootID == ac.Boot {
			if rec.Secret == nil {
				return api.NodeSecret{}, api.Errorf(api.CodeNotFound, advice.Run("node chap on %s", me),
					"node %s has no CHAP secret, because per-node CHAP is off for it", me)
			}
			key, err := ac.Keys.SealingKey(ctx, rec.Secret.Key)
			if err != nil {
				return api.NodeSecret{}, err
			}
			s, err := key.Open(members.SecretOwner(me, rec.Secret.Incarnation), rec.Secret.Sealed)
			if err != nil {
				return api.NodeSecret{}, fmt.Errorf("decrypt the CHAP secret of node %s: %w", me, err)
			}
			return api.NodeSecret{APIVersion: api.Version, Node: me, Incarnation: rec.Incarnation,
				Initiator: rec.InitiatorName, User: rec.InitiatorName, Secret: string(s), Targets: targets}, nil
		}
		if ac.Clock.Sleep(ctx, 100*time.Millisecond) != nil {
			if err != nil {
				return api.NodeSecret{}, api.Errorf(api.CodeNoQuorum, "clusteradm status",
					"cannot determine the current CHAP secret of node %s without a leader: %v", me, err)
			}
			return api.NodeSecret{}, api.Errorf(api.CodeTimeout, advice.Run("node show %s", me),
				"node %s has not been admitted to the cluster yet (status: %s); "+
					"its CHAP secret is generated at admission", me, rec.Status)
		}
	}
}
