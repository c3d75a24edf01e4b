package control

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net/http"
	"strconv"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/fault"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/halves"
	"github.com/blockhouse-san/blockhouse/node/keyring"
	"github.com/blockhouse-san/blockhouse/node/strangers"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Only members act, and only as themselves. letIn decides it for every request, at the
// node that it comes to; who passes a request on does so as itself, and is judged again.

// rank is what a node that calls is to the cluster. It may do what those before it may.
type rank int

const (
	rankGone    rank = iota // removed, or never joined
	rankFormer              // an earlier incarnation of a node
	rankWaiting             // in its present incarnation, and evicted, or on its way in or out
	rankMember
	rankNone // more than any node is
)

// rankOf judges a node that says that it is incarnation inc. A later one than this node
// has heard of was admitted meanwhile.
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

// rights are who may call the routes of each kind: root on this node through the socket,
// administrators, and nodes from which rank on.
var rights = map[api.Who]struct {
	root, admin bool
	node        rank
}{
	api.ForReaders:             {true, true, rankWaiting},
	api.ForOperators:           {true, true, rankMember},
	api.ForHosts:               {true, true, rankMember},
	api.ForAdmins:              {true, true, rankMember},
	api.ForReadersAndTenants:   {true, true, rankWaiting},
	api.ForReadersAndTokens:    {true, true, rankWaiting},
	api.ForOperatorsAndTenants: {true, true, rankMember},
	api.ForAdminsAndTenants:    {true, true, rankMember},
	api.ForOwner:               {true, true, rankNone},
	api.ForRoot:                {true, false, rankNone},
	api.ForMembers:             {false, false, rankMember},
	api.ForItself:              {false, false, rankWaiting},
	api.ForApplicants:          {false, false, rankFormer},
}

// votesOnly tells of a node that it is there for its vote alone.
func votesOnly(r members.Roles) bool { return !r.Storage && !r.Host }

// refusal is a request that was refused before it was read. The reason is the value of a
// metric's label.
type refusal struct {
	reason string
	err    *api.Error
}

func refuse(reason, next, format string, a ...any) *refusal {
	return &refusal{reason, api.Errorf(api.CodeDenied, next, "refused: "+format, a...)}
}

// letIn tells who calls, if that one may call a route that is for who. The request that it
// gives has the caller in it, and says truly by whom it was passed on.
func (m *member) letIn(r *http.Request, who api.Who) (*http.Request, error) {
	if who == api.ForAnyone {
		return r, nil
	}
	c, no := m.identify(r)
	if no == nil && !asksForHistory(r, c.ID) {
		no = m.allows(c, who)
	}
	if no != nil {
		m.refused.WithLabelValues("api", no.reason).Inc()
		m.guard.Log.Warn(fmt.Sprintf("refused an API request (%v, %s)", c, no.reason),
			strangers.Text("detail", no.err.Message),
			zap.String("peer", r.RemoteAddr), strangers.Text("path", r.URL.Path))
		return nil, no.err
	}

	switch {
	case c.Local:
		c.Principal = api.Principal{Kind: api.KindRoot, Name: m.identity().Node, Role: api.RoleAdmin}
	case c.ID.Role == pki.Node:
		c.Principal = api.Principal{Kind: api.KindRoot, Name: c.ID.Name, Role: api.RoleAdmin}
	case c.ID.Role == pki.Host:
		c.Principal = api.Principal{Kind: api.KindHost, Name: c.ID.Name, Key: c.ID.Key}
	default:
		c.Principal = api.Principal{Kind: api.KindUser, Name: c.ID.Name, Role: api.RoleAdmin, Key: c.ID.Key}
	}
	r = r.WithContext(context.WithValue(r.Context(), web.KeyCaller, c))
	switch {
	case c.ID.Role == pki.Node:
		r.Header.Set(web.Forwarded, c.ID.Name)
	case r.Method != http.MethodGet: // anybody may ask a node for its own view
		r.Header.Del(web.Forwarded)
	}
	return r, nil
}

// asksForHistory reports whether a node asks for the history of this one. Every node that ever
// belonged to the cluster may ask, or it could never learn that it must stop (SAFETY §6.13).
func asksForHistory(r *http.Request, id pki.Identity) bool {
	return r.URL.Path == halves.PathLog && id.Role == pki.Node && !fault.Off(fault.HistoriesAnswerAll)
}

// identify reads who calls from the connection, and from what only its own node can say.
func (m *member) identify(r *http.Request) (web.Caller, *refusal) {
	if c := web.CallerOf(r); c.Local {
		return c, nil
	}
	var chain []*x509.Certificate
	if r.TLS != nil {
		chain = r.TLS.PeerCertificates
	}
	again := r.URL.Path == keyring.PathCertificate // who was off for long comes with an old one, and an old log
	id, err := m.files.Verify(chain, m.d.clock.Wall(), pki.Want{Ended: again || r.URL.Path == halves.PathLog})
	if err != nil && len(chain) > 0 {
		if id, retired := m.files.Retired(chain[0]); retired && asksForHistory(r, id) {
			return web.Caller{ID: id, Retired: true}, nil
		}
		if id, newer := m.files.Successor(chain); newer && asksForHistory(r, id) {
			return web.Caller{ID: id}, nil
		}
	}
	if err != nil {
		var re *pki.RefusedError
		if errors.As(err, &re) {
			return web.Caller{}, refuse(string(re.Reason), "", "%s", re.Text)
		}
		return web.Caller{}, refuse(string(pki.Untrusted), "", "%v", err)
	}

	c := web.Caller{ID: id}
	if id.Role != pki.Node {
		return c, nil
	}
	life, _ := strconv.ParseUint(r.Header.Get(web.Life), 10, 64)
	if life != m.mux.Life() && r.URL.Path != halves.PathLog && !again {
		return c, refuse("other-life", "",
			"the log of node %s is of incarnation %d of the cluster, this one's of %d", id.Name, life, m.mux.Life())
	}
	c.Incarnation, _ = strconv.ParseUint(r.Header.Get(web.Incarnation), 10, 64)
	return c, nil
}

// mayCall is allows for who wants to tell the caller.
func (m *member) mayCall(c web.Caller, who api.Who) error {
	if no := m.allows(c, who); no != nil {
		return no.err
	}
	return nil
}

// allows is nil if c may call routes that are for who.
func (m *member) allows(c web.Caller, who api.Who) *refusal {
	may, me := rights[who], m.identity().Node
	switch {
	case who == api.ForAnyone:
		return nil
	case c.Local && may.root:
		if rec, _, known := m.holder(me); changes(who) && known && votesOnly(rec.Roles) {
			return m.onlyVotes(me)
		}
		return nil
	case c.ID.Role == pki.Host:
		return m.allowsHost(c, who)
	case c.ID.Role == pki.Admin && may.admin:
		return nil
	case c.Local || c.ID.Role == pki.Admin:
		if who == api.ForRoot {
			return refuse("not-here", "the same command, on "+me, "%v asks for what only root on %s may", c, me)
		}
		return refuse("no-node", "", "this is for nodes of the cluster, not for %v", c)
	case c.ID.Role != pki.Node || may.node == rankNone || may.node == rankGone:
		return refuse("not-here", "the same command, on "+me,
			"%v asks for what is for root on %s and for administrators", c, me)
	}
	return m.allowsNode(c, who, may.node)
}

// allowsHost lets a machine outside of the cluster do what is for such ones, with its newest certificate.
func (m *member) allowsHost(c web.Caller, who api.Who) *refusal {
	if who != api.ForHosts {
		return refuse("only-disks", "the same command, on a node", "host %s may attach disks, and nothing else", c.ID.Name)
	}
	may := false
	m.cluster.Read(func(v machines.View) { may = v.Storage.Shared().MayAttach(c.ID.Name, c.ID.Key) })
	if !may {
		return refuse("former-host", "clusteradm host token create "+c.ID.Name+", on a node",
			"the certificate of host %s does not count any more", c.ID.Name)
	}
	return nil
}

func (m *member) allowsNode(c web.Caller, who api.Who, least rank) *refusal {
	node := c.ID.Name
	rec, _, known := m.holder(node)
	if !known && m.base.KnowsNobody() {
		if least < rankMember {
			return nil
		}
		return &refusal{"not-known-yet", api.Errorf(api.CodeNoQuorum, "",
			"%s has just started and does not know the members yet", m.identity().Node)}
	}
	if raftlog.Former(m.cluster, c.ID) {
		no := pki.FormerHolder(node)
		return refuse(string(no.Reason), no.Next, "%s", no.Text)
	}
	switch is := rankOf(&rec, known, c.Incarnation); {
	case is >= least:
	case is == rankGone:
		return refuse("no-member", "clusteradm join HOST:PORT, on "+node,
			"%s is no member: it was removed, or never joined", node)
	case is == rankFormer:
		return refuse("old-incarnation", "",
			"node %s says incarnation %d, the member is incarnation %d", node, c.Incarnation, rec.Incarnation)
	default:
		return refuse("not-admitted", m.elsewhere(node),
			"%s is %s in incarnation %d: only members change anything", node, rec.Status, rec.Incarnation)
	}
	if changes(who) && votesOnly(rec.Roles) {
		return m.onlyVotes(node)
	}
	return nil
}

// onlyVotes refuses what is no affair of a witness.
func (m *member) onlyVotes(node string) *refusal {
	return refuse("votes-only", m.elsewhere(node),
		"%s is a witness: it votes, and the cluster is not administered from there", node)
}

// elsewhere says where a command can be given instead of on node.
func (m *member) elsewhere(node string) string {
	var on string
	m.cluster.Read(func(v machines.View) {
		for _, r := range v.Members.State().List() {
			if on == "" && r.Name != node && r.Active() && !votesOnly(r.Roles) {
				on = r.Name
			}
		}
	})
	if on == "" {
		return ""
	}
	return "the same command, on " + on
}

// asLocal admits root and our own user.
func (d *Daemon) asLocal(h http.Handler) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		cred, ok := r.Context().Value(web.KeyCred).(*unix.Ucred)
		if !ok || cred.Uid != 0 && int(cred.Uid) != unix.Geteuid() {
			d.log.Warn("refused a local request", zap.Any("cred", cred))
			web.WriteError(w, api.Errorf(api.CodeDenied, "run it as root", "the local socket is for root and the user that runs clusterd"))
			return
		}
		h.ServeHTTP(w, r.WithContext(context.WithValue(r.Context(), web.KeyCaller, web.Caller{Local: true})))
	})
}

func changes(who api.Who) bool {
	return who == api.ForOperators || who == api.ForAdmins || who == api.ForOperatorsAndTenants || who == api.ForAdminsAndTenants
}
