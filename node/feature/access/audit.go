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
	"strings"
	"sync"
	"time"

	"go.uber.org/zap"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/env"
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
func (q *AuditQueue) add(r *http.Request, route *api.Declaration, at Origin, doc document, failure *api.Error) <-chan struct{} {
	c := httpapi.CallerOf(r.Context())
	e := records.AuditEntry{Nonce: rand.Text()[:12], Time: at.Clock.Wall().UTC(),
		Kind: string(c.Principal.Kind), Name: c.Principal.Name, Credential: credentialID(c.Principal),
		Address: localnode.WithoutPort(r.RemoteAddr), Node: at.Node,
		Method: r.Method, Path: auditedPath(r.URL, route), Request: doc.redacted(), Result: api.AuditOK,
		Viewer: c.Principal.Role == api.RoleViewer}
	if c.Local {
		e.Address, e.Login = "local", loginOf(r.Context())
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
func loginOf(ctx context.Context) string {
	cred, ok := ctx.Value(httpapi.KeyCred).(*unix.Ucred)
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
		return api.Errorf(api.CodeNoQuorum, "", "this node has not caught up with the leader yet")
	}
	var cmd records.AuditAppend
	for _, e := range batch {
		if e.cluster == "" || e.cluster == a.Self().Cluster { // otherwise the node has left that cluster
			cmd.Entries = append(cmd.Entries, e.AuditEntry)
		}
	}
	if len(cmd.Entries) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.Config.Times().TTL)
	defer cancel()
	return a.ToLeader(ctx, routeAuditAppend.With(cmd), func() error {
		_, err := a.Apply(ctx, cmd)
		return err
	})
}

var routeAuditAppend = httpapi.NodeRoute[records.AuditAppend, api.Done]("POST", pathAuditAppend, api.ForItself)

func (a *Access) auditAppend(ctx context.Context, _ api.Principal, cmd records.AuditAppend) (api.Done, error) {
	for i := range cmd.Entries {
		cmd.Entries[i].Node = httpapi.CallerOf(ctx).ID.Name
	}
	res, err := a.Apply(ctx, cmd)
	return httpapi.Done(res, err, "")
}

// auditMatches reports whether the query q selects an entry.
func auditMatches(q *api.AuditQuery, e *records.AuditEntry) bool {
	return (q.Before == 0 || e.Seq < q.Before) && !e.Time.Before(q.Since) &&
		(q.Principal == "" || e.Name == q.Principal || e.Login == q.Principal)
}

func (a *Access) auditList(ctx context.Context, _ api.Principal, req api.AuditQuery) (api.List[api.AuditEntry], error) {
	limit := 100
	if req.List != nil { // package httpapi counts the entries and selects the page
		limit = math.MaxInt
	}
	p := a.View(ctx)
	var entries []records.AuditEntry
	a.Cluster().Read(func(v machines.View) {
		entries = v.Access.Audit(limit, func(e *records.AuditEntry) bool { return auditMatches(&req, e) })
	})
	var out []api.AuditEntry
	for _, e := range entries {
		out = append(out, api.AuditEntry{Seq: e.Seq, Time: e.Time, Kind: api.PrincipalKind(e.Kind), Name: e.Name,
			Credential: e.Credential, Login: e.Login, Address: e.Address, Node: e.Node, Method: e.Method, Path: e.Path,
			Request: e.Request, Result: e.Result, Reason: api.Reason(e.Reason)})
	}
	return httpapi.List("AuditEntryList", api.Status{Stale: p.Stale, Index: p.Index}, out), nil
}
