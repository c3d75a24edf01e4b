package control

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/assert/mutation"
	"github.com/blockhouse-san/blockhouse/internal/network/connlimit"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/keyring"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/feature/access"
	"github.com/blockhouse-san/blockhouse/node/feature/migration"
	"github.com/blockhouse-san/blockhouse/node/feature/quorum"
	"github.com/blockhouse-san/blockhouse/node/feature/users"
	"github.com/blockhouse-san/blockhouse/node/ipc"
)

// Only members may act, and only under their own identity. authorizeRequest checks this for every
// request on the node that receives it. A node that forwards a request uses its own identity, and
// the request is checked again.

// authorizer identifies the callers of the API, and decides which routes they may call.
type authorizer struct {
	base    localnode.Base
	files   *pki.Files
	access  *access.Access
	refused *prometheus.CounterVec
	node    func() string // returns the name of this node
	life    func() uint64 // returns the incarnation of the cluster
	// log returns the log of the API port's guard, which exists only once the port is open.
	log func() *connlimit.Log
	// record is member.leaseHolderRecord.
	record            func(node string) (members.Record, ipc.Stamp, bool)
	awaitCurrentState func(context.Context) error
}

func newAuthorizer(m *member) *authorizer {
	return &authorizer{base: m.base, files: m.files, access: m.access, refused: m.refused,
		node: func() string { return m.identity().Node }, life: m.mux.Life, log: func() *connlimit.Log { return m.guard.Log },
		record: m.leaseHolderRecord, awaitCurrentState: m.awaitCurrentState}
}

// rank is the membership level of a calling node. Each rank includes the rights of the lower ranks.
type rank int

const (
	rankGone    rank = iota // removed, or never joined
	rankFormer              // an earlier incarnation of a node
	rankWaiting             // the current incarnation, but evicted, joining or leaving
	rankMember
	rankNone // higher than the rank of any node
)

// rankOf returns the rank of a node that claims incarnation inc. An incarnation newer than the one
// in rec must have been admitted in the meantime, so it counts as a member.
func rankOf(rec *members.Record, known bool, inc uint64) rank {
	switch {
	case !known:
		return rankGone
	case inc < rec.Incarnation:
		return rankFormer
	case inc == rec.Incarnation && !rec.Active():
		return rankWaiting
	}
	return rankMember
}

// votesOnly reports whether a node exists only to vote, with neither the storage nor the host role.
func votesOnly(r members.Roles) bool { return !r.Storage && !r.Host }

// refusal describes why a request was refused before its body was read. The reason is used as a
// metric label value.
type refusal struct {
	reason string
	err    *api.Error
}

func refuse(reason, next, format string, a ...any) *refusal {
	return &refusal{reason, api.Errorf(api.CodeDenied, next, "refused: "+format, a...)}
}

// authorizeRequest authenticates the caller and checks that it may call a route of the class who.
// The returned request carries the caller, and its Forwarded header names the node that really
// forwarded it.
func (a *authorizer) authorizeRequest(r *http.Request, who api.Who) (*http.Request, error) {
	if who == api.ForAnyone {
		return r, nil
	}
	c, no := a.identify(r, who)
	if no == nil {
		no = a.authenticate(r.Context(), &c)
	}
	if no == nil && !asksForHistory(r, c.ID) {
		no = a.allows(c, who)
	}
	c.Who = who
	r = httpapi.WithCaller(r, c)
	if no != nil {
		if c.ID.Role != pki.Node && c.Principal.Kind == "" && c.Certificate.Authority == "" {
			c = httpapi.Caller{} // the client chose this name, and each new name would produce a log line
		}
		a.refused.WithLabelValues("api", no.reason).Inc()
		a.log().Warn(fmt.Sprintf("API request refused (%v, %s)", c, no.reason),
			httpapi.Text("detail", no.err.Message),
			zap.String("peer", r.RemoteAddr), httpapi.Text("path", r.URL.Path))
		return r, no.err
	}

	switch {
	case c.ID.Role == pki.Node:
		r.Header.Set(httpapi.Forwarded, c.ID.Name)
	case r.Method != http.MethodGet: // any caller may request a node's local view
		r.Header.Del(httpapi.Forwarded)
	}
	return r, nil
}

// asksForHistory reports whether a node asks for the history of this one. Every node that ever
// belonged to the cluster may ask, or it could never learn that it must stop (SAFETY §6.13).
func asksForHistory(r *http.Request, id pki.Identity) bool {
	return isProbe(r) && id.Role == pki.Node && !mutation.Off(mutation.HistoriesAnswerAll)
}

// isProbe reports whether r asks for the history or the migration of this node.
func isProbe(r *http.Request) bool {
	return r.URL.Path == quorum.PathLog || r.URL.Path == migration.PathReport
}

// identify determines the caller from the connection and from the headers that only the calling
// node can supply.
func (a *authorizer) identify(r *http.Request, who api.Who) (httpapi.Caller, *refusal) {
	if c := httpapi.CallerOf(r.Context()); c.Local || c.Browser && c.Certificate.Key != "" {
		return c, nil
	}
	var chain []*x509.Certificate
	if r.TLS != nil {
		chain = r.TLS.PeerCertificates
	}
	// A node that was down for a long time has an expired certificate and an old Raft log.
	again := r.URL.Path == keyring.PathCertificate
	id, err := a.files.Verify(chain, a.base.Clock.Wall(), pki.Want{Ended: again || isProbe(r)})
	if cert, ok := a.clientCertificate(chain, id, err); ok {
		return httpapi.Caller{ID: id, Certificate: cert}, nil
	}
	if err != nil && len(chain) > 0 {
		if id, retired := a.files.Retired(chain[0]); retired && asksForHistory(r, id) {
			return httpapi.Caller{ID: id, Retired: true}, nil
		}
		if id, newer := a.files.Successor(chain); newer && asksForHistory(r, id) {
			return httpapi.Caller{ID: id}, nil
		}
	}
	if err != nil {
		var re *pki.RefusedError
		if errors.As(err, &re) {
			return httpapi.Caller{}, refuse(string(re.Reason), "", "%s", re.Text)
		}
		return httpapi.Caller{}, refuse(string(pki.Untrusted), "", "%v", err)
	}

	c := httpapi.Caller{ID: id}
	life, _ := strconv.ParseUint(r.Header.Get(httpapi.Life), 10, 64)
	if life != a.life() && !isProbe(r) && !again {
		return c, refuse("other-life", "",
			"node %s has the Raft log of cluster incarnation %d, but this node is in cluster incarnation %d", id.Name,
			life, a.life())
	}
	c.Incarnation, _ = strconv.ParseUint(r.Header.Get(httpapi.Incarnation), 10, 64)
	var no *refusal
	if accessRules[who].role != "" { // on a route between nodes, a node acts for itself
		c.Certificate, no = forwardedCertificate(r)
	}
	return c, no
}

// mayCall is like allows, but returns an error that can be sent to the caller.
func (a *authorizer) mayCall(c httpapi.Caller, who api.Who) error {
	if no := a.allows(c, who); no != nil {
		return no.err
	}
	return nil
}

// allows returns nil if c may call the routes for who. A forwarded request needs the rights of both
// the forwarding node and the principal.
func (a *authorizer) allows(c httpapi.Caller, who api.Who) *refusal {
	may, me := accessRules[who], a.node()
	if who == api.ForAnyone {
		return nil
	}
	if c.Browser && (who == api.ForRoot || who == api.ForOwner) {
		return &refusal{"not-for-browsers", users.NotForBrowsers(me)}
	}
	if c.Certificate.Key != "" {
		if no := allowsPrincipal(c.Principal, who, me); no != nil || c.ID.Role != pki.Node {
			return no
		}
	}
	switch {
	case c.Local && may.root:
		if rec, _, known := a.record(me); may.notOnWitness && known && votesOnly(rec.Roles) {
			return a.refuseWitness(me)
		}
		return nil
	case c.Local:
		return refuse("no-node", "", "only cluster nodes may make this request, not %v", c)
	case c.ID.Role != pki.Node || may.node == rankNone || may.node == rankGone:
		return refuse("not-here", "run the same command on "+me,
			"%v may not make this request, which is limited to root on %s and to administrators", c, me)
	}
	return a.allowsNode(c, who, may.node)
}

func (a *authorizer) allowsNode(c httpapi.Caller, who api.Who, least rank) *refusal {
	node := c.ID.Name
	rec, _, known := a.record(node)
	if !known && a.base.StateIsEmpty() {
		if least < rankMember {
			return nil
		}
		return &refusal{"not-known-yet", api.Errorf(api.CodeNoQuorum, "",
			"%s has just started and has not loaded the member list yet", a.node())}
	}
	if raftlog.Former(a.base.Cluster(), c.ID) {
		no := pki.FormerHolder(node)
		return refuse(string(no.Reason), no.Next, "%s", no.Text)
	}
	switch is := rankOf(&rec, known, c.Incarnation); {
	case is >= least:
	case is == rankGone:
		return refuse("no-member", "clusteradm join HOST:PORT, on "+node,
			"%s is not a cluster member: it was removed or has never joined", node)
	case is == rankFormer:
		return refuse("old-incarnation", "",
			"node %s sent the request as incarnation %d, but its current incarnation is %d", node, c.Incarnation,
			rec.Incarnation)
	default:
		return refuse("not-admitted", a.otherNodeHint(node),
			"%s is %s in incarnation %d, and only active members may make changes", node, rec.Status, rec.Incarnation)
	}
	if accessRules[who].notOnWitness && votesOnly(rec.Roles) {
		return a.refuseWitness(node)
	}
	return nil
}

// refuseWitness returns the refusal for a request that a witness may not make.
func (a *authorizer) refuseWitness(node string) *refusal {
	return refuse("votes-only", a.otherNodeHint(node),
		"%s is a witness, which only votes and cannot be used to administer the cluster", node)
}

// otherNodeHint returns a hint that names another node on which the command can be run, or "" if
// there is none.
func (a *authorizer) otherNodeHint(node string) string {
	var on string
	a.base.Cluster().Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if on == "" && r.Name != node && r.Active() && !votesOnly(r.Roles) {
				on = r.Name
			}
		}
	})
	if on == "" {
		return ""
	}
	return "run the same command on " + on
}

// asLocal wraps h so that it accepts only root and the user that runs clusterd.
func (d *Daemon) asLocal(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cred, ok := r.Context().Value(httpapi.KeyCred).(*unix.Ucred)
		if !ok || cred.Uid != 0 && int(cred.Uid) != unix.Geteuid() {
			d.log.Warn("request on the local socket refused", zap.Any("cred", cred))
			httpapi.WriteError(w, api.Errorf(api.CodeDenied, "run the command as root",
				"only root and the user that runs clusterd may use the local socket"))
			return
		}
		h.ServeHTTP(w, httpapi.WithCaller(r, httpapi.Caller{Local: true}))
	})
}
