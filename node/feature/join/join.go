package join

import (
	"context"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/kernelstate"
)

// Request is the join request that a new node sends to the API of any member. The node has no
// certificate yet, so the token authenticates it.
type Request struct {
	Request string `json:"request"`
	Token   string `json:"token"` // the token's ID
	// Proof is the SHA-256 hash of the token's secret. Any holder of the hash can join, so it is
	// sent only to a server that has the key of the CA named in the token.
	Proof string          `json:"proof"`
	CSR   string          `json:"csr"`
	Node  members.NewNode `json:"node"`
	// Clean is required only from a machine that was evicted and then removed.
	Clean kernelstate.Proof `json:"clean"`
}

// Reply contains what the new node needs to become a member. It is sent over TLS to the client that
// proved possession of the token.
type Reply struct {
	Cluster     string           `json:"cluster"`
	UUID        string           `json:"uuid"`
	Incarnation uint64           `json:"incarnation"`
	Cert        string           `json:"cert"`
	CA          string           `json:"ca"`
	CAKey       string           `json:"ca_key,omitempty"` // only for nodes that may become leader
	GossipKey   []byte           `json:"gossip_key"`
	Peers       []localnode.Peer `json:"peers"`
	Life        uint64           `json:"life,omitempty"` // incarnation of the cluster
	// ClusterKey is empty if the cluster was created before accounts existed and still has none.
	ClusterKey seal.Key `json:"cluster_key,omitempty"`
}

// Retryable reports whether a request that failed with err may succeed if it is retried shortly.
func Retryable(err error) bool {
	c := api.AsError(err).Code
	return c == api.CodeNoQuorum || c == api.CodeTimeout
}

// exemptValidTokens passes a join request on to h. A client with a valid token is exempted from the
// limits for unauthenticated clients, so that a flood of connections cannot displace it.
func (jo *Joins) exemptValidTokens(ctx context.Context, _ api.Principal, q Request) (httpapi.Placement, error) {
	if _, err := jo.validateJoin(&q); err == nil {
		jo.member.Guard().MarkAuthenticated(ctx)
	}
	return httpapi.AsChange, nil
}

// validateJoin builds the command that adds a new node and validates it against the local state.
// The caller has no certificate, so nothing is written and nothing waits for the caller before this
// check.
func (jo *Joins) validateJoin(q *Request) (members.AddNode, error) {
	add := members.AddNode{Request: members.RequestOf(q.Request, q.Proof), Now: jo.Clock.Wall(), Token: q.Token,
		Node: q.Node, Clean: q.Clean.Clean()}
	var err error
	jo.Cluster().Read(func(v machines.View) {
		add.Proof = members.StoredProof(v.Settings.Format(), q.Proof)
		if err = v.Members.Judge(&add); err == nil {
			err = checkWitnessToken(v.Members.State().Tokens[add.Token], add.Node.Roles)
		}
	})
	return add, err
}

// checkWitnessToken refuses a node that would get the CA key with a token for a witness. Such a token
// includes the voter role only because a witness votes. The token t is nil if it is used up.
func checkWitnessToken(t *members.Token, roles members.Roles) error {
	if t == nil || t.Roles != (members.Roles{Witness: true, Voter: true}) || !keyring.Signs(roles) {
		return nil
	}
	return api.Errorf(api.CodeDenied, advice.Run("token create --roles voter")+
		", on a member; or set witness = true in [roles] of the new node's clusterd.toml",
		"token %s allows only the witness role, but the node requests the voter role without it", t.ID)
}

// RouteJoin is authenticated by the join token in the request.
var RouteJoin = httpapi.NodeRoute[Request, Reply]("POST", PathJoin, api.ForAnyone)

// clusterJoin handles the join request of a new node on the leader.
func (jo *Joins) clusterJoin(ctx context.Context, _ api.Principal, q Request) (Reply, error) {
	if err := jo.Raft.Settle(ctx); err != nil {
		return Reply{}, localnode.NoLeader(err)
	}
	add, err := jo.validateJoin(&q)
	if err != nil {
		jo.member.Guard().Log.Warn("join request refused", httpapi.Text("peer", q.Node.Name),
			zap.String("from", httpapi.CallerOf(ctx).Address), httpapi.Text("error", err.Error()))
		return Reply{}, err
	}
	if err := jo.refuseVersion(q.Node.Name, q.Node.Format); err != nil {
		return Reply{}, err
	}
	ca, err := jo.Keys.Authority()
	if err != nil {
		return Reply{}, err
	}
	key, err := pki.KeyOfCSR([]byte(q.CSR))
	if err != nil {
		return Reply{}, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	add.Key = key

	jo.admitting.Lock()
	defer jo.admitting.Unlock()
	if err := jo.refuseTakenAddress(&add.Node); err != nil {
		return Reply{}, err
	}
	if _, err := jo.forgetRemoved(ctx, add.Node.Name); err != nil {
		return Reply{}, err
	}
	res, err := jo.Apply(ctx, add)
	rec, err := httpapi.Value[members.Record](res, err)
	if err != nil {
		return Reply{}, err
	}
	who := pki.Identity{Cluster: jo.Identity.Get().UUID, Role: pki.Node, Name: rec.Name, Number: rec.Index}
	cert, err := ca.SignCSR([]byte(q.CSR), who, jo.Clock.Wall())
	if err != nil {
		return Reply{}, err
	}
	// The node joins Raft as a non-voter. It becomes a voter once it has caught up.
	if _, ok := jo.Raft.Configuration().Find(rec.Name); !ok {
		if err := jo.Raft.AddNonvoter(ctx, rec.Name, rec.Addresses.Raft); err != nil {
			return Reply{}, err
		}
	}
	if rec.Status == members.Joining {
		secret, err := jo.accounts.NextSecret(ctx, rec.Name, rec.Incarnation+1)
		if err != nil {
			return Reply{}, err
		}
		res, err := jo.Apply(ctx, members.Admit{Now: jo.Clock.Wall(), Node: rec.Name, From: rec.Incarnation,
			BootID: q.Node.BootID, Format: q.Node.Format, Secret: secret})
		if rec, err = httpapi.Value[members.Record](res, err); err != nil {
			return Reply{}, err
		}
		jo.Event("node.joined", "node "+rec.Name+" joined", map[string]any{"node": rec.Name})
		jo.Log.Info("node joined", zap.String("peer", rec.Name), zap.Int("index", rec.Index))
	}
	caPEM, caKey, err := ca.Encode()
	if err != nil {
		return Reply{}, err
	}
	id := jo.Identity.Get()
	rep := Reply{Cluster: id.Cluster, UUID: id.UUID, Incarnation: rec.Incarnation, Cert: string(cert),
		CA: string(caPEM), GossipKey: id.GossipKey, ClusterKey: id.ClusterKey, Life: jo.Life()}
	if keyring.Signs(rec.Roles) {
		rep.CAKey = string(caKey)
	}
	jo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name != rec.Name {
				rep.Peers = append(rep.Peers, localnode.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	return rep, nil
}
