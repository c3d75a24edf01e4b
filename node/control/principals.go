package control

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"net/http"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
)

// A user, host or tenant is authorized twice. The node that receives the request checks it against
// its own cluster state. If that node forwards the request, it sends along what it has read from
// the client's certificate. The leader checks the credential and the role again, against the newest
// state.

// clientCertificate returns the certificate of a user, host or tenant of this cluster. The argument
// verifyErr is the result of Files.Verify. The cluster state decides about the expiry, and about
// the key of a token, so those two errors do not count here.
func (a *authorizer) clientCertificate(chain []*x509.Certificate, id pki.Identity, verifyErr error) (httpapi.Certificate, bool) {
	refused, _ := errors.AsType[*pki.RefusedError](verifyErr)
	if id.Role == "" || id.Role == pki.Node ||
		verifyErr != nil && (refused == nil || refused.Reason != pki.Expired && refused.Reason != pki.Untrusted) {
		return httpapi.Certificate{}, false
	}
	c := httpapi.Certificate{Role: id.Role, Name: id.Name, Key: id.Key, NotAfter: chain[0].NotAfter}
	c.Authority, c.Trusted = a.files.Issuer(chain[0])
	return c, c.Authority != "" || id.Role == pki.Host || id.Role == pki.Tenant
}

// knowsPeer reports whether a connection has a valid credential, which exempts it from the limits
// for unauthenticated clients.
func (a *authorizer) knowsPeer(cs *tls.ConnectionState) bool {
	id, err := a.files.Verify(cs.PeerCertificates, a.base.Clock.Wall(), pki.Want{})
	if c, ok := a.clientCertificate(cs.PeerCertificates, id, err); ok {
		return a.access.Accepts(c)
	}
	return err == nil
}

// forwardedCertificate returns the client's certificate that a node has sent along with a request.
// The result is zero if the node makes the request for root or for itself.
func forwardedCertificate(r *http.Request) (c httpapi.Certificate, no *refusal) {
	text := r.Header.Get(httpapi.OnBehalfOf)
	if text != "" && (json.Unmarshal([]byte(text), &c) != nil || c.Key == "") {
		return c, refuse("bad-principal", "", "invalid header %s", httpapi.OnBehalfOf)
	}
	return c, nil
}

// onBehalfOf returns the client with which this node forwards the request r to another node.
func (m *member) onBehalfOf(r *http.Request, p peer) (*api.Client, error) {
	c := httpapi.CallerOf(r.Context()).Certificate
	if c.Key == "" {
		return m.client(p), nil
	}
	text, err := json.Marshal(c)
	if err != nil {
		return nil, err
	}
	return m.client(p).WithHeader(httpapi.OnBehalfOf, string(text)), nil
}

// authenticate sets the principal of the caller c.
func (a *authorizer) authenticate(ctx context.Context, c *httpapi.Caller) *refusal {
	if c.Certificate.Key == "" {
		c.Principal = api.Principal{Kind: api.KindRoot, Name: c.ID.Name, Role: api.RoleAdmin}
		if c.Local {
			c.Principal.Name = a.node()
		}
		return nil
	}
	var err error
	if c.Principal, err = a.access.Authenticate(ctx, c.Certificate); err == nil {
		return nil
	}
	no := &refusal{"not-known-yet", api.AsError(err)}
	if no.err.Reason != "" {
		no.reason = string(no.err.Reason)
	}
	if c.Certificate.Role == pki.Host && no.err.Reason == api.ReasonRevoked {
		no.reason = "former-host"
	}
	return no
}

// authorizeChange checks a change again on the leader, right before its handler runs. A new leader
// may not have applied a revocation yet, so it first waits until its state is current.
func (a *authorizer) authorizeChange(r *http.Request) (*http.Request, error) {
	c := httpapi.CallerOf(r.Context())
	if c.Certificate.Key == "" {
		return r, nil
	}
	if err := a.awaitCurrentState(r.Context()); err != nil {
		return nil, err
	}
	no := a.authenticate(r.Context(), &c)
	if no == nil {
		no = allowsPrincipal(c.Principal, c.Who, a.node())
	}
	if no != nil {
		return nil, no.err
	}
	return httpapi.WithCaller(r, c), nil
}
