// Package volumekey stores the keys of encrypted replicas. Each replica has a random key, which
// exists only in a file next to its data. That key is sealed with a master key of the cluster and,
// optionally, with a secret that a command fetches from outside the node.
//
// docs/formats/encryption.md describes the keys and the file.
package volumekey

import (
	"crypto/hkdf"
	"crypto/sha256"
	"errors"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// Feature is the name under which the storage worker receives the master keys, as []seal.Key.
const Feature = "volume-keys"

// The reasons why a key file cannot be opened.
var (
	ErrNoMaster = errors.New("this node does not have the master key of the replica")
	ErrNoSecret = errors.New("storage.key_command does not provide the secret of the replica")
	ErrDamaged  = errors.New("the key file is damaged, or belongs to another volume")
	ErrForeign  = errors.New("the key file belongs to another replica of the volume")
)

// FirstMaster returns the master key of a cluster that does not have one yet. The key is derived
// instead of random, so that a cluster that is restored to an earlier state gets the same key again.
func FirstMaster(clusterKey seal.Key) seal.Key {
	return derive(clusterKey, "blockhouse volume master key")
}

// RepositoryKey returns the key with which a secret of a Command wraps the keys of backup repositories.
func RepositoryKey(secret seal.Key) seal.Key {
	return derive(secret, "blockhouse repository secrets")
}

func derive(secret []byte, purpose string) seal.Key {
	key, _ := hkdf.Key(sha256.New, secret, nil, purpose, seal.KeySize) // only an excessive length fails
	return key
}

// Keys are the keys that a node has for its key files.
type Keys struct {
	// Masters are the master keys of the cluster. The first one seals new key files.
	Masters []seal.Key
	// Secrets are the results of a Command. The first one seals all key files, and the others only
	// open them. An empty list or an empty first secret means that no secret is used.
	Secrets []seal.Key
}

func (k Keys) currentSecret() seal.Key {
	if len(k.Secrets) == 0 {
		return nil
	}
	return k.Secrets[0]
}

// find returns the key with an ID, or nil.
func find(keys []seal.Key, id string) seal.Key {
	if i := slices.IndexFunc(keys, func(k seal.Key) bool { return k.ID() == id }); i >= 0 {
		return keys[i]
	}
	return nil
}
