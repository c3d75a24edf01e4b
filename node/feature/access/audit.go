package access

import (
	"context"
	"crypto/rand"
	"fmt"
	"math"
	"net/http"
	"os"
	"os/user"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
	"github.com/blockhouse-san/blockhouse/internal/listquery"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
)

// maxQueued limits the entries that wait for a leader. The journal has every entry regardless.
const maxQueued = 10000

// AuditQueue has the audit entries of this node that are not replicated yet. The zero value is
// ready.
type AuditQueue struct {
	mu      sync.Mutex
	waiting []queued
	added   chan struct{} // closed by the next add; nil if nothing waits for one
}

type queued struct {
	records.AuditEntry
	cluster string // UUID; empty if the node was not a member yet
	stored  chan struct{}
}

// Origin is the node that writes an audit entry.
type Origin struct {
	Node    string
	Cluster string // UUID; empty if the node is not a member
	Clock   env.Clock
	Log     *zap.Logger
}

// add writes the entry of a request to the journal, and queues it for the cluster. The result is
// closed when the entry is replicated. The entry has no error message, which could quote a secret.
func (q *AuditQueue) add(r *http.Request, at Origin, doc document, failure *api.Error) <-chan struct{} {
	c := httpapi.CallerOf(r)
	e := records.AuditEntry{Nonce: rand.Text()[:12], Time: at.Clock.Wall().UTC(),
		Kind: string(c.Principal.Kind), Name: c.Principal.Name, Credential: credentialID(c.Principal),
		Address: localnode.WithoutPort(r.RemoteAddr), Node: at.Node,
		Method: r.Method, Path: auditText(r.URL.RequestURI()), Request: doc.redacted(), Result: api.AuditOK,
		Viewer: c.Principal.Role == api.RoleViewer}
	if c.Local {
		e.Address, e.Login = "local", loginOf(r)
	}
	if failure != nil {
		e.Result, e.Reason = string(failure.Code), string(failure.Reason)
	}
	at.Log.Info("audit", zap.Stringer("principal", c.Principal), zap.String("credential", e.Credential),
		zap.String("login", e.Login), zap.String("address", e.Address), zap.String("method", e.Method),
		zap.String("path", e.Path), zap.String("request", e.Request), zap.String("result", e.Result))

	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) >= maxQueued {
		return nil
	}
	stored := make(chan struct{})
	q.waiting = append(q.waiting, queued{e, at.Cluster, stored})
	if q.added != nil {
		close(q.added)
		q.added = nil
	}
	return stored
}

// loginOf returns the account with which the local caller logged in. The kernel keeps it across
// sudo.
func loginOf(r *http.Request) string {
	cred, ok := r.Context().Value(httpapi.KeyCred).(*unix.Ucred)
	if !ok {
		return ""
	}
	b, err := os.ReadFile(fmt.Sprintf("/proc/%d/loginuid", cred.Pid))
	uid := strings.TrimSpace(string(b))
	if err != nil || uid == "4294967295" { // the process belongs to no login session
		return ""
	}
	if u, err := user.LookupId(uid); err == nil && len(u.Username) <= 64 {
		return u.Username
	}
	return uid
}

// next returns the oldest entries. If there are none, it returns a channel that the next add
// closes.
func (q *AuditQueue) next() ([]queued, <-chan struct{}) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if len(q.waiting) > 0 {
		return slices.Clone(q.waiting[:min(len(q.waiting), records.MaxAuditBatch)]), nil
	}
	if q.added == nil {
		q.added = make(chan struct{})
	}
	return nil, q.added
}

// remove drops the n oldest entries.
func (q *AuditQueue) remove(n int) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for _, e := range q.waiting[:n] {
		close(e.stored)
	}
	q.waiting = slices.Delete(q.waiting, 0, n)
}

// replicateAudit sends the queued entries to the leader until ctx ends.
func (a *Access) replicateAudit(ctx context.Context) {
	for ctx.Err() == nil {
		batch, added := a.audit.next()
		if len(batch) == 0 {
			select {
			case <-added:
			case <-ctx.Done():
			}
			continue
		}
		if err := a.sendAudit(ctx, batch); err != nil {
			a.Log.Debug("audit entries are not replicated yet", zap.Error(err))
			_ = a.Clock.Sleep(ctx, 200*time.Millisecond)
			continue
		}
		a.audit.remove(len(batch))
	}
}

func (a *Access) sendAudit(ctx context.Context, batch []queued) error {
	if !a.CaughtUp() {
		return api.Errorf(api.CodeNoQuorum, "", "the cluster format is not known yet")
	}
	var cmd records.AuditAppend
	for _, e := range batch {
		if e.cluster == "" || e.cluster == a.Self().Cluster { // otherwise the node has left that cluster
			cmd.Entries = append(cmd.Entries, e.AuditEntry)
		}
	}
	if len(cmd.Entries) == 0 || !a.enabled() {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.Config.Times().TTL)
	defer cancel()
	return a.ToLeader(ctx, pathAuditAppend, cmd, func() error {
		_, err := a.Apply(ctx, cmd)
		return err
	})
}

func (a *Access) auditAppend(r *http.Request) (any, error) {
	cmd, err := httpapi.Decode[records.AuditAppend](r)
	if err != nil {
		return nil, err
	}
	for i := range cmd.Entries {
		cmd.Entries[i].Node = httpapi.CallerOf(r).ID.Name
	}
	res, err := a.Apply(r.Context(), cmd)
	return httpapi.Done(res, err, "")
}

// auditFilter is the query of a request for the audit log.
type auditFilter struct {
	limit     int
	before    uint64
	since     time.Time
	principal string
}

func parseAuditFilter(r *http.Request) (auditFilter, error) {
	f := auditFilter{limit: 100}
	for key, values := range r.URL.Query() {
		var err error
		value, want := values[0], "a positive integer"
		switch key {
		case "limit":
			if f.limit, err = strconv.Atoi(value); f.limit < 1 {
				err = strconv.ErrRange
			}
		case "before":
			if f.before, err = strconv.ParseUint(value, 10, 64); f.before < 1 {
				err = strconv.ErrRange
			}
		case "since":
			want = "a time in RFC 3339 format"
			f.since, err = time.Parse(time.RFC3339Nano, value)
		case "principal":
			f.principal = value
		case "q", "sort", "after", "fields":
		default:
			return f, api.Errorf(api.CodeUsage, "",
				"unknown parameter %q: use limit, before, since, principal, q, sort, after or fields", key)
		}
		if len(values) > 1 {
			return f, api.Errorf(api.CodeUsage, "", "the parameter %s is given more than once", key)
		}
		if err != nil {
			return f, api.Errorf(api.CodeUsage, "", "invalid %s %q: must be %s", key, value, want)
		}
	}
	if listquery.Given(r.URL.Query()) { // package httpapi counts the entries and selects the page
		f.limit = math.MaxInt
	}
	return f, nil
}

func (f auditFilter) matches(e *records.AuditEntry) bool {
	return (f.before == 0 || e.Seq < f.before) && !e.Time.Before(f.since) &&
		(f.principal == "" || e.Name == f.principal || e.Login == f.principal)
}

func (a *Access) auditList(r *http.Request) (any, error) {
	f, err := parseAuditFilter(r)
	if err != nil {
		return nil, err
	}
	p := a.View(r.Context())
	if err := a.require("the cluster's audit log; until then, the entries are in the journal of each node"); err != nil && !p.Stale {
		return nil, err
	}
	var entries []records.AuditEntry
	a.Cluster().Read(func(v machines.View) { entries = v.Access.Audit(f.limit, f.matches) })
	var out []api.AuditEntry
	for _, e := range entries {
		out = append(out, api.AuditEntry{Seq: e.Seq, Time: e.Time, Kind: api.PrincipalKind(e.Kind), Name: e.Name,
			Credential: e.Credential, Login: e.Login, Address: e.Address, Node: e.Node, Method: e.Method, Path: e.Path,
			Request: e.Request, Result: e.Result, Reason: api.Reason(e.Reason)})
	}
	return httpapi.List("AuditEntryList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}
