package voters

import (
	"crypto/rand"
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/fence/arbiter"
	"github.com/blockhouse-san/blockhouse/internal/files/durable"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// storedQuorumState is the content of standing.json.
type storedQuorumState struct {
	QuorumState
	Arbiter struct {
		arbiter.Spec
		// Sealed replaces Spec.Secret.
		Sealed []byte `json:"sealed,omitempty"`
	} `json:"arbiter"`
}

// keyPath returns the path of the key that seals the arbiter's secret. The key belongs to this node
// and is never rotated, because a node must be able to reach the arbiter even if it stopped during
// a key rotation.
func (f *File) keyPath() string { return filepath.Join(filepath.Dir(f.path), "pki", "standing.key") }

// encode returns the stored form of s. The caller holds f.writing.
func (f *File) encode(s QuorumState) (out storedQuorumState, err error) {
	out.QuorumState, out.Arbiter.Spec = s, s.Arbiter
	if !f.sealing || s.Arbiter.Secret == "" {
		return out, nil
	}
	key, err := os.ReadFile(f.keyPath())
	if err != nil || len(key) != seal.KeySize {
		if key, err = seal.New(rand.Reader); err == nil {
			err = durable.WriteFile(f.keyPath(), key, 0o600)
		}
		if err != nil {
			return out, fmt.Errorf("create the encryption key for the arbiter's secret: %w", err)
		}
	}
	out.Arbiter.Secret = ""
	out.Arbiter.Sealed, err = seal.Key(key).Seal(ArbiterSetting, []byte(s.Arbiter.Secret), rand.Reader)
	return out, err
}

// decode loads the stored form into f. If the key is lost, the arbiter has no secret until
// Votes.Follow has read it from the cluster state again.
func (f *File) decode(stored *storedQuorumState) {
	f.s, f.sealing = stored.QuorumState, stored.Arbiter.Sealed != nil
	f.s.Arbiter = stored.Arbiter.Spec
	if f.sealing {
		key, _ := os.ReadFile(f.keyPath())
		secret, _ := seal.Key(key).Open(ArbiterSetting, stored.Arbiter.Sealed)
		f.s.Arbiter.Secret = string(secret)
	}
}

// sealSecret seals the arbiter's secret in the file, now and in every later update.
func (f *File) sealSecret() error {
	f.writing.Lock()
	defer f.writing.Unlock()
	if f.sealing {
		return nil
	}
	f.sealing = true
	if s := f.Get(); s.Arbiter.Secret != "" {
		if err := f.write(s); err != nil {
			f.sealing = false
			return err
		}
	}
	return nil
}
