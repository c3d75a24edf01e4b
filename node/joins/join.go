package joins

import (
	"bytes"
	"encoding/json"
	"io"
	"net/http"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/kernel"
	"github.com/blockhouse-san/blockhouse/node/keyring"
	"github.com/blockhouse-san/blockhouse/node/strangers"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Request is what a new node sends to any member's API, without a
// certificate of its own: the token admits it.
type Request struct {
	Request string `json:"request"`
	Token   string `json:"token"` // id
	// Proof is SHA-256 of the secret. It lets in whoever knows it, and goes only to who has
	// the key of the CA that the token names.
	Proof string          `json:"proof"`
	CSR   string          `json:"csr"`
	Node  members.NewNode `json:"node"`
	// Clean is asked for only of who was evicted and then removed.
	Clean kernel.Proof `json:"clean"`
}

// Reply makes the node a member. It goes over TLS to who proved the token.
type Reply struct {
	Cluster     string      `json:"cluster"`
	UUID        string      `json:"uuid"`
	Incarnation uint64      `json:"incarnation"`
	Cert        string      `json:"cert"`
	CA          string      `json:"ca"`
	CAKey       string      `json:"ca_key,omitempty"` // for nodes that may come to lead
	GossipKey   []byte      `json:"gossip_key"`
	Peers       []host.Peer `json:"peers"`
	Life        uint64      `json:"life,omitempty"` // incarnation of the cluster
	// ClusterKey is empty if the cluster has no account and is older than them.
	ClusterKey seal.Key `json:"cluster_key,omitempty"`
}

// Retryable tells of an error whether the same request may do better in a moment.
func Retryable(err error) bool {
	c := api.AsError(err).Code
	return c == api.CodeNoQuorum || c == api.CodeTimeout
}

// greet passes a request to join on to h. Who brings the right token is no stranger any
// more, and is not pushed aside by those who come in numbers.
func (jo *Joins) greet(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		body, err := io.ReadAll(http.MaxBytesReader(w, r.Body, strangers.MaxBody))
		if err != nil {
			web.WriteError(w, api.Errorf(api.CodeUsage, "", "read the request: %v", err))
			return
		}
		var q Request
		if json.Unmarshal(body, &q) == nil {
			if _, err := jo.judgeJoin(&q); err == nil {
				jo.Guard().Welcome(r)
			}
		}
		r.Body = io.NopCloser(bytes.NewReader(body))
		h.ServeHTTP(w, r)
	})
}

// judgeJoin makes the command that adds a new node, if it would be taken by the state here.
// Callers have no certificate: nothing is written and nobody waits for them before.
func (jo *Joins) judgeJoin(q *Request) (members.AddNode, error) {
	add := members.AddNode{Request: members.RequestOf(q.Request, q.Proof), Now: jo.Clock.Wall(), Token: q.Token,
		Node: q.Node, Clean: q.Clean.Clean()}
	var err error
	jo.Cluster().Read(func(v machines.View) {
		add.Proof = members.StoredProof(v.Settings.Format(), q.Proof)
		err = v.Members.Judge(&add)
	})
	return add, err
}

// clusterJoin is the leader's answer to a new node.
func (jo *Joins) clusterJoin(r *http.Request) (any, error) {
	q, err := web.Decode[Request](r)
	if err != nil {
		return nil, err
	}
	ctx := r.Context()
	if err := jo.Raft.Settle(ctx); err != nil {
		return nil, host.NoLeader(err)
	}
	add, err := jo.judgeJoin(&q)
	if err != nil {
		jo.Guard().Log.Warn("refused a join", strangers.Text("peer", q.Node.Name), zap.String("from", r.RemoteAddr), strangers.Text("error", err.Error()))
		return nil, err
	}
	ca, err := jo.Keys.Authority()
	if err != nil {
		return nil, err
	}
	key, err := pki.KeyOfCSR([]byte(q.CSR))
	if err != nil {
		return nil, api.Errorf(api.CodeUsage, "", "%v", err)
	}
	if jo.Keys.KeysInLog() {
		add.Key = key
	}

	jo.Admitting.Lock()
	defer jo.Admitting.Unlock()
	if _, err := jo.forgetRemoved(ctx, add.Node.Name); err != nil {
		return nil, err
	}
	res, err := jo.Apply(ctx, add)
	rec, err := web.Value[members.Record](res, err)
	if err != nil {
		return nil, err
	}
	who := pki.Identity{Cluster: jo.ID.Get().UUID, Role: pki.Node, Name: rec.Name}
	if jo.Keys.KeysInLog() { // now that it is in the log: who has no number joined before
		who.Number = rec.Index
	}
	cert, err := ca.SignCSR([]byte(q.CSR), who, jo.Clock.Wall())
	if err != nil {
		return nil, err
	}
	// In the log first, as a listener; the vote comes when it has kept up.
	if _, ok := jo.Raft.Configuration().Find(rec.Name); !ok {
		if err := jo.Raft.AddNonvoter(ctx, rec.Name, rec.Addresses.Raft); err != nil {
			return nil, err
		}
	}
	if rec.Status == members.Joining {
		secret, err := jo.Accounts.NextSecret(ctx, rec.Name, rec.Incarnation+1)
		if err != nil {
			return nil, err
		}
		res, err := jo.Apply(ctx, members.Admit{Now: jo.Clock.Wall(), Node: rec.Name, From: rec.Incarnation, BootID: q.Node.BootID, Format: q.Node.Format, Secret: secret})
		if rec, err = web.Value[members.Record](res, err); err != nil {
			return nil, err
		}
		jo.Event("node.joined", "node "+rec.Name+" joined", map[string]any{"node": rec.Name})
		jo.Log.Info("node joined", zap.String("peer", rec.Name), zap.Int("index", rec.Index))
	}
	caPEM, caKey, err := ca.Encode()
	if err != nil {
		return nil, err
	}
	id := jo.ID.Get()
	rep := Reply{Cluster: id.Cluster, UUID: id.UUID, Incarnation: rec.Incarnation, Cert: string(cert), CA: string(caPEM), GossipKey: id.GossipKey, ClusterKey: id.ClusterKey,
		Life: jo.Life()}
	if keyring.Signs(rec.Roles) {
		rep.CAKey = string(caKey)
	}
	jo.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if r.Name != rec.Name {
				rep.Peers = append(rep.Peers, host.PeerOf(r.Name, r.Addresses))
			}
		}
	})
	return rep, nil
}
