package keyring

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"os"
	"time"

	"go.uber.org/zap"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/membership/raftlog"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
)

// PathCertificate is the route on which a node has its certificate renewed. It is not for users.
const PathCertificate = "/v1/cluster/certificate"

// certified is the response to a certificate renewal. Both fields are PEM.
type certified struct {
	Cert string `json:"cert"`
	CAs  string `json:"cas"`
}

// KeepCertificate renews this node's certificate before it expires. It checks every second instead
// of once a day, because the clock may be changed and the machine may be suspended.
func (kr *Ring) KeepCertificate(ctx context.Context) {
	for ctx.Err() == nil {
		kr.dropAuthority()
		err := kr.RenewCertificate(ctx)
		pause := time.Second
		if err != nil && ctx.Err() == nil {
			if kr.recordRenewalError(err) {
				kr.Log.Warn("cannot renew this node's certificate; retrying", zap.Time("ends", kr.Files.Leaf().NotAfter),
					zap.Error(err))
			}
			if kr.Clock.Wall().Before(kr.Files.Leaf().NotAfter) {
				pause = time.Minute
			}
		} else {
			kr.recordRenewalError(nil)
		}
		_ = kr.Clock.Sleep(ctx, pause)
	}
}

// recordRenewalError records why a renewal failed and reports whether the reason has changed.
func (kr *Ring) recordRenewalError(err error) bool {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	was := kr.renewalError
	kr.renewalError = ""
	if err != nil {
		kr.renewalError = err.Error()
	}
	return kr.renewalError != was
}

// RecordDial records the result of opening a stream to a member, for UntrustedPeer.
func (kr *Ring) RecordDial(node string, err error) {
	var r *raftlog.RefusedError
	kr.mu.Lock()
	defer kr.mu.Unlock()
	switch {
	case err == nil:
		kr.untrustedPeer = ""
	case errors.As(err, &r) && !r.Remote && r.Reason == raftlog.Reason(pki.Untrusted):
		kr.untrustedPeer = node
	}
}

// UntrustedPeer returns the name of a member whose certificate is signed by a CA that this node does not
// know, or "" if there is none.
func (kr *Ring) UntrustedPeer() string {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	return kr.untrustedPeer
}

// NotBefore returns the start of the validity period of this node's certificate.
func (kr *Ring) NotBefore() time.Time { return kr.Files.Leaf().NotBefore }

// Report returns the key status that this node reports with its lease renewals.
func (kr *Ring) Report() lease.Keys {
	kr.mu.Lock()
	defer kr.mu.Unlock()
	return lease.Keys{Own: pki.KeyID(kr.Files.Leaf().RawSubjectPublicKeyInfo), Expires: kr.Files.Leaf().NotAfter.UTC(),
		RenewalError: kr.renewalError, Change: kr.change, Phase: string(kr.phase)}
}

// RenewCertificate renews this node's certificate, and the CA certificate, if they are due. A node
// that has the CA key needs no other node for this, so a cluster that was off for years can still
// start.
func (kr *Ring) RenewCertificate(ctx context.Context) error {
	kr.renewing.Lock()
	defer kr.renewing.Unlock()
	now := kr.Clock.Wall()
	if !kr.Files.Due(now) && !pki.CADue(kr.Files.CAs()[0], now) {
		return nil
	}
	ca, err := pki.LoadCA(kr.dir())
	if errors.Is(err, os.ErrNotExist) {
		return kr.requestCertificate(ctx, nil)
	}
	if err != nil {
		return err
	}

	cas := kr.Files.CAs()
	if pki.CADue(ca.Cert, now) {
		if ca, err = ca.Renew(now); err != nil {
			return err
		}
		cas = identity.Newest(ca.Cert, cas)
	}
	cert, err := ca.SignAgain(kr.Files.Leaf(), now)
	if err != nil {
		return err
	}
	return kr.install(cert, cas)
}

// requestCertificate has another node renew this node's certificate through the authenticated API,
// which renews only the caller's own certificate. The argument by is the CA that must sign it, or
// nil for any trusted CA.
func (kr *Ring) requestCertificate(ctx context.Context, by *x509.Certificate) error {
	var errs []error
	for _, p := range kr.Peers() {
		if p.API == "" {
			continue
		}
		cctx, cancel := context.WithTimeout(ctx, 5*time.Second)
		got, err := api.Call(cctx, kr.Client(p), routeCertificate, api.None{})
		cancel()
		if err == nil {
			err = kr.installSigned(got, by)
		}
		if err == nil {
			return nil
		}
		errs = append(errs, fmt.Errorf("%s: %w", p.Name, err))
	}
	if len(errs) == 0 {
		return errors.New("no other node is known that could sign the certificate")
	}
	return errors.Join(errs...)
}

// installSigned validates a certificate that another node has signed, and installs it.
func (kr *Ring) installSigned(got certified, by *x509.Certificate) error {
	cas, err := pki.ParseCAs([]byte(got.CAs))
	if err != nil {
		return err
	}
	if cas, err = identity.Known(cas, kr.Files.CAs()); err != nil {
		return err
	}
	if by != nil && !identity.Signed([]byte(got.Cert), by) {
		return errors.New("the node still signs with the old CA")
	}
	return kr.install([]byte(got.Cert), cas)
}

// install replaces this node's certificate with a new one for the same key.
func (kr *Ring) install(cert []byte, cas []*x509.Certificate) error {
	f, err := identity.Install(kr.dir(), cert, cas, kr.Clock.Wall())
	if err != nil {
		return err
	}
	kr.useFiles(f)
	kr.Log.Info("node certificate renewed", zap.Time("ends", f.Cert.Leaf.NotAfter))
	return nil
}

// useFiles makes all new connections use f. The API clients are recreated, because their cached
// connections use the old certificate.
func (kr *Ring) useFiles(f *pki.Files) {
	kr.Files.Replace(f)
	kr.Renewed()
}

// routeCertificate accepts an expired certificate.
var routeCertificate = httpapi.NodeRoute[api.None, certified]("POST", PathCertificate, api.ForItself)

// certify renews the certificate of the calling node, even if it expired while the node was down.
// It signs the key that the caller has just proved to hold, under the same name, so the caller
// gains only a longer validity. Membership is decided separately, by the caller's incarnation, on
// every node that it contacts.
func (kr *Ring) certify(ctx context.Context, _ api.Principal, _ api.None) (certified, error) {
	leaf := httpapi.CallerOf(ctx).Leaf
	if rec, known := kr.Record(httpapi.CallerOf(ctx).ID.Name); known && rec.Status == members.Left {
		return certified{}, api.Errorf(api.CodeDenied, "", "%s has left the cluster", rec.Name)
	}
	if !identity.HasAuthority(kr.Config.DataDir) {
		return certified{}, api.Errorf(api.CodeNotFound, "", "%s does not have the CA key", kr.Self().Node)
	}
	if err := kr.RenewCertificate(ctx); err != nil { // renews the CA certificate if it is due
		return certified{}, err
	}
	ca, err := pki.LoadCA(kr.dir())
	if err != nil {
		return certified{}, err
	}
	cert, err := ca.SignAgain(leaf, kr.Clock.Wall())
	if err != nil {
		return certified{}, err
	}
	kr.Log.Info("renewed the certificate of another node", zap.String("peer", httpapi.CallerOf(ctx).ID.Name))
	return certified{Cert: string(cert), CAs: string(pki.EncodeCAs(kr.Files.CAs()...))}, nil
}
