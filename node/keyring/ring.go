// Package keyring is a member's part in the keys of the cluster: its certificate, the key that
// seals secrets in the log, and the change of all keys while everything runs. What becomes of
// them on disk is in node/keys.
package keyring

import (
	"path/filepath"
	"sync"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/host"
	"github.com/blockhouse-san/blockhouse/node/identity"
	"github.com/blockhouse-san/blockhouse/node/keys"
	"github.com/blockhouse-san/blockhouse/node/lease"
	"github.com/blockhouse-san/blockhouse/node/quorum"
	"github.com/blockhouse-san/blockhouse/node/web"
)

// Ring has the keys of this node.
type Ring struct {
	host.Base
	Files *pki.Files
	ID    *identity.Keeper
	Table *lease.Table
	// Admitting is held while somebody is let in, and gets keys.
	Admitting *sync.Mutex

	Life      func() uint64 // returns the incarnation of the cluster
	Renewed   func()        // connections under the old certificate are to end
	Recheck   func()        // streams of who has only old keys are to end
	NewGossip func()        // gossip has other keys (identity.Identity.Ring)
	NewSeal   func()        // the workers do not have the sealing key yet
	Renew     func()        // tells the leader now what it is told with each renewal
	// Ended returns the credentials that a rotation invalidates.
	Ended func() []api.Credential

	renewing sync.Mutex // one at a time
	mu       sync.Mutex
	trouble  string // why the certificate could not be renewed
	// How far this node is in a change of the keys.
	change uint64
	phase  keys.Phase
	// stranger is a member that presents a certificate of this cluster which another authority has
	// signed: this node was left out of a change.
	stranger string
}

// NodeRoutes are what nodes ask of each other.
var NodeRoutes = []api.Route{
	{Method: "POST", Path: PathCertificate, Who: api.ForItself, Out: certified{},
		Text: "also with a certificate that has ended"},
	{Method: "POST", Path: pathSealingKey, Who: api.ForMembers, In: sealingKeyRequest{}, Out: sealingKeyReply{}},
	{Method: "POST", Path: pathNewKeys, Who: api.ForMembers, In: keys.Set{}, Out: api.Done{},
		Text: "those that the log names"},
}

// Routes are the handlers of the cluster's keys.
func (kr *Ring) Routes(mux *web.Router) {
	mux.Handle("POST "+PathCertificate, web.Handler(kr.certify))
	mux.Handle("POST "+pathNewKeys, web.Handler(kr.accept))
	mux.Handle("POST "+pathSealingKey, web.Handler(kr.sealingKeyHandler))
	mux.Change("GET "+api.PathKeys, kr.getChange)
	mux.Change("POST "+api.PathKeys, kr.rotate)
}

// dir has the certificate and its key.
func (kr *Ring) dir() string { return filepath.Join(kr.Config.DataDir, "pki") }

func (kr *Ring) setting(key string) (x settings.Value) {
	kr.Cluster().Read(func(v machines.View) { x = quorum.Setting(v, key) })
	return x
}
