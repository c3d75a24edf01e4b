// Package keyring manages the cluster's keys on a member: the node's certificate, the key that
// seals (encrypts) secrets in the Raft log, and the rotation of all keys in a running cluster.
// Package node/core/identity handles the keys on disk.
package keyring

import (
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/membership/fsm/machines"
	"github.com/blockhouse-san/blockhouse/membership/fsm/settings"
	"github.com/blockhouse-san/blockhouse/membership/pki"
	"github.com/blockhouse-san/blockhouse/node/core/httpapi"
	"github.com/blockhouse-san/blockhouse/node/core/identity"
	"github.com/blockhouse-san/blockhouse/node/core/lease"
	"github.com/blockhouse-san/blockhouse/node/core/localnode"
	"github.com/blockhouse-san/blockhouse/node/core/voters"
)

// Ring holds the keys of this node.
type Ring struct {
	localnode.Base
	Files *pki.Files
	ID    *identity.Keeper
	Table *lease.Table
	// Admitting is held while a node is admitted and receives keys.
	Admitting *sync.Mutex

	Life      func() uint64 // returns the incarnation of the cluster
	Renewed   func()        // closes connections that use the old certificate
	Recheck   func()        // closes streams of peers that have only old keys
	NewGossip func()        // signals new gossip keys (identity.Identity.Ring)
	NewSeal   func()        // signals that the workers need the sealing key
	Renew     func()        // renews the lease now, which reports to the leader
	// Ended returns the credentials that a rotation invalidates.
	Ended func() []api.Credential
	// Hosts returns the names and addresses for which the API port needs a certificate.
	Hosts func() []string

	server atomic.Pointer[serverCertificate]

	renewing     sync.Mutex // serializes certificate changes
	mu           sync.Mutex
	renewalError string // why the certificate could not be renewed
	// change and phase are this node's progress in a key rotation.
	change uint64
	phase  identity.Phase
	// untrustedPeer is a member that presented a certificate for this cluster signed by an unknown
	// CA. That means that this node was excluded from a rotation.
	untrustedPeer string
}

// Routes registers the handlers for the cluster's keys.
func (kr *Ring) Routes(mux *httpapi.Router) {
	httpapi.Direct(mux, routeCertificate, kr.certify)
	httpapi.Direct(mux, routeServerCertificate, kr.certifyServer)
	httpapi.Direct(mux, routeNewKeys, kr.accept)
	httpapi.Direct(mux, routeSealingKey, kr.sealingKeyHandler)
	httpapi.Change(mux, api.RouteGetKeyRotation, kr.getChange)
	httpapi.Change(mux, api.RouteRotateKeys, kr.rotate)
}

// dir returns the directory that holds the certificate and its key.
func (kr *Ring) dir() string { return filepath.Join(kr.Config.DataDir, "pki") }

func (kr *Ring) setting(key string) (x settings.Value) {
	kr.Cluster().Read(func(v machines.View) { x = voters.Setting(v, key) })
	return x
}
