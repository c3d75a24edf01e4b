package access

import (
	"context"
	"slices"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
	"github.com/blockhouse-san/blockhouse/membership/fsm"
	records "github.com/blockhouse-san/blockhouse/membership/fsm/access"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/storage"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// verdict is what the cluster state says about a certificate.
type verdict struct {
	principal api.Principal
	// unrecorded reports a valid credential of cluster format 2 whose expiry is not recorded yet.
	unrecorded bool
	denial     *api.Error
}

func deny(reason api.Reason, next, format string, args ...any) verdict {
	return verdict{denial: api.Errorf(api.CodeDenied, next, "refused: "+format, args...).WithReason(reason)}
}

func expired(p api.Principal, at time.Time, recorded bool) verdict {
	next := advice.Run("credential renew %s", credentialID(p)) + ", on a node"
	if !recorded {
		next = advice.Run("cluster certificate %s DIR", p.Name) + ", on a node"
	}
	return deny(api.ReasonExpired, next, "the credential of %v expired on %s", p, at.UTC().Format(time.RFC3339))
}

func credentialID(p api.Principal) string {
	if p.Key == "" {
		return ""
	}
	return records.CredentialID(string(p.Kind), p.Name, p.Key)
}

// resolve returns the principal that holds the certificate c.
func resolve(v machines.View, c httpapi.Certificate, now time.Time) verdict {
	switch c.Role {
	case pki.Admin, pki.User:
		return resolveUser(v, c, now)
	case pki.Tenant:
		return resolveTenant(v, c, now)
	case pki.Host:
		return resolveHost(v, c, now)
	}
	return deny(api.ReasonRole, "", "a certificate with the role %q does not identify a user, tenant or host", c.Role)
}

// resolveUser requires the signature of the present authority, so a key rotation ends all
// certificates of users. That is what makes a rotation effective after a theft.
func resolveUser(v machines.View, c httpapi.Certificate, now time.Time) verdict {
	p := api.Principal{Kind: api.KindUser, Name: c.Name, Role: api.RoleAdmin, Key: c.Key}
	user, known := v.Access.User(c.Name)
	if known {
		p.Role = api.Role(user.Role)
	}
	another := advice.Run("user certificate %s DIR", c.Name) + ", on a node"
	if !known {
		another = "clusteradm user list, on a node"
	}
	record, recorded := v.Access.Credential(records.KindUser, c.Name, c.Key)
	if !recorded {
		record.Expires = c.NotAfter
	}
	switch {
	case !c.Trusted:
		return deny(api.ReasonRevoked, another, "a key rotation has invalidated the certificate of %v", p)
	case record.Revoked, !recorded && (c.Role == pki.User || v.Access.WasRemoved(c.Name)):
		return deny(api.ReasonRevoked, another, "the certificate of %v was revoked", p)
	case now.After(record.Expires):
		return expired(p, record.Expires, recorded)
	}
	return verdict{principal: p, unrecorded: !recorded}
}

func resolveTenant(v machines.View, c httpapi.Certificate, now time.Time) verdict {
	p := api.Principal{Kind: api.KindTenant, Name: c.Name, Tenant: c.Name, Key: c.Key}
	record, recorded := v.Access.Credential(records.KindTenant, c.Name, c.Key)
	switch {
	case !recorded || record.Revoked:
		return deny(api.ReasonRevoked, advice.Run("tenant token create %s FILE", c.Name)+", on a node",
			"the token of %v was revoked", p)
	case now.After(record.Expires):
		return expired(p, record.Expires, true)
	}
	return verdict{principal: p}
}

// isManagedHost reports whether c is the self-signed certificate of a managed host. Authenticate
// confirms every denial of such a certificate with the leader.
func isManagedHost(c httpapi.Certificate) bool { return c.Role == pki.Host && c.Authority == "" }

// hasNoDisks reports whether a managed host's denied key has lost all its grants. Any caller can
// make such a certificate, so the result for an unknown key does not show whether the host exists.
// The function reads every volume, so only a request that has passed the rate limit may call it.
func hasNoDisks(v machines.View, c httpapi.Certificate) bool {
	h := v.Storage.Host(c.Name)
	if h == nil || h.RevokedKey == c.Key {
		return true
	}
	return h.Key != c.Key && !slices.ContainsFunc(v.Storage.Shared().DisksOfHost(h.Name), func(x *storage.Volume) bool {
		on := x.Disk.Host(h.Name)
		return on.SecretReplaced || on.Token != h.Key // the grant began before the key was replaced
	})
}

func resolveHost(v machines.View, c httpapi.Certificate, now time.Time) verdict {
	p := api.Principal{Kind: api.KindHost, Name: c.Name, Key: c.Key}
	another := advice.Run("host token create %s FILE", c.Name) + ", on a node"
	h := v.Storage.Host(c.Name)
	if h == nil || h.Key != c.Key {
		return deny(api.ReasonRevoked, another, "the token of %v was replaced or revoked", p)
	}
	p.Tenant = h.Tenant
	if h.Tenant != "" {
		return verdict{principal: p}
	}
	expires, unrecorded := h.Expires, h.Expires.IsZero()
	if unrecorded {
		// A rotation in cluster format 2 leaves no succession, and it did end the tokens of hosts.
		// An administrator may have relied on that, so such a token must stay invalid.
		expires = c.NotAfter
		if c.Authority == "" {
			return deny(api.ReasonRevoked, another, "a key rotation has invalidated the token of %v", p)
		}
	}
	if now.After(expires) {
		return expired(p, expires, true)
	}
	return verdict{principal: p, unrecorded: unrecorded}
}

func (a *Access) resolve(c httpapi.Certificate) (out verdict) {
	if c.Role == httpapi.RoleSession {
		return a.resolveSession(c)
	}
	now := a.Clock.Wall()
	a.Cluster().Read(func(v machines.View) { out = resolve(v, c, now) })
	return out
}

// resolveConfirmed is resolve for a state that the leader has just confirmed. It also sets NoDisks
// in the denial of a managed host.
func (a *Access) resolveConfirmed(c httpapi.Certificate) (out verdict) {
	if !isManagedHost(c) {
		return a.resolve(c)
	}
	now := a.Clock.Wall()
	a.Cluster().Read(func(v machines.View) {
		out = resolve(v, c, now)
		if out.denial != nil {
			out.denial.NoDisks = hasNoDisks(v, c)
		}
	})
	return out
}

// Accepts reports whether the local cluster state accepts the certificate. It does not wait.
func (a *Access) Accepts(c httpapi.Certificate) bool { return a.resolve(c).denial == nil }

// Authenticate returns the principal that holds the certificate c. The error is an *api.Error.
// The credential may be newer than the local cluster state, so a denial is confirmed with the
// leader. If that is impossible, the error is CodeNoQuorum and the client can try another node.
func (a *Access) Authenticate(ctx context.Context, c httpapi.Certificate) (api.Principal, error) {
	v := a.resolve(c)
	if v.denial != nil {
		ctx, cancel := context.WithTimeout(ctx, a.Config.Times().TTL)
		defer cancel()
		refresh := a.refreshes.Allow()
		if !refresh && isManagedHost(c) {
			// A managed host discards its queued writes after a denial with NoDisks (SAFETY §4.12).
			return api.Principal{}, api.Errorf(api.CodeNoQuorum, "repeat the request later",
				"%s is too busy to confirm with the leader that this credential is invalid", a.Self().Node)
		}
		if refresh && a.Current(ctx) != nil || !refresh && !a.CaughtUp() {
			return api.Principal{}, api.Errorf(api.CodeNoQuorum, "clusteradm status, on a node",
				"%s has no quorum, and its last known state does not accept this credential", a.Self().Node)
		}
		if v = a.resolveConfirmed(c); v.denial != nil {
			return api.Principal{}, v.denial
		}
	}
	if v.unrecorded && a.CaughtUp() {
		a.reportFirstUse(ctx, c)
	}
	return v.principal, nil
}

// reportFirstUse records a credential of cluster format 2, so that it can be listed, renewed and
// revoked. A failure does not affect the request, and a later request tries again.
func (a *Access) reportFirstUse(ctx context.Context, c httpapi.Certificate) {
	now := a.Clock.Now()
	a.mu.Lock()
	last, tried := a.reported[c.Key]
	due := !tried || now.Sub(last) > 10*time.Second
	if due {
		a.reported[c.Key] = now
	}
	a.mu.Unlock()
	if !due {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, 2*time.Second)
	defer cancel()
	if err := a.ToLeader(ctx, routeFirstUse.With(c), func() error { return a.recordFirstUse(ctx, c) }); err != nil {
		a.Log.Info("cannot record the first use of an older credential; retrying on a later request",
			zap.String("name", c.Name), zap.Error(err))
	}
}

var routeFirstUse = httpapi.NodeRoute[httpapi.Certificate, api.Done]("POST", pathFirstUse, api.ForMembers)

func (a *Access) firstUse(ctx context.Context, _ api.Principal, q httpapi.Certificate) (api.Done, error) {
	return httpapi.Done(fsm.Result{}, a.recordFirstUse(ctx, q), "")
}

func (a *Access) recordFirstUse(ctx context.Context, c httpapi.Certificate) error {
	if !a.resolve(c).unrecorded {
		return nil
	}
	issued := c.NotAfter.Add(-pki.LeafLifetime)
	var cmd fsm.Command = storage.HostChange{Name: c.Name, Key: c.Key, Issued: issued, Expires: c.NotAfter, FirstUse: true}
	if c.Role == pki.Admin {
		cmd = records.CredentialAdd{Mode: records.FirstUse, Credential: records.Credential{
			Kind: records.KindUser, Name: c.Name, Key: c.Key, Authority: c.Authority, Issued: issued, Expires: c.NotAfter}}
	}
	_, err := a.Apply(ctx, cmd)
	return err
}

// AcceptedIn reports whether the given state accepts the certificate of a user, tenant or host.
func AcceptedIn(state *machines.Cluster, c httpapi.Certificate, now time.Time) (ok bool) {
	state.Read(func(v machines.View) { ok = resolve(v, c, now).denial == nil })
	return ok
}
