package identity

import (
	"crypto/rand"
	"fmt"

	"github.com/blockhouse-san/blockhouse/internal/seal"
	"github.com/blockhouse-san/blockhouse/membership/fsm/members"
)

// SealAgain decrypts a secret of owner with the key from, and returns it sealed with the key to.
func SealAgain(owner string, sealed []byte, from, to seal.Key) ([]byte, error) {
	plain, err := from.Open(owner, sealed)
	if err != nil {
		return nil, err
	}
	return to.Seal(owner, plain, rand.Reader)
}

// Reseal returns the command that seals all secrets with the key to. keyOf returns a key by its ID.
func Reseal(all []members.Sealed, keyOf func(id string) seal.Key, to seal.Key) (members.Reseal, error) {
	for i, s := range all {
		next, err := SealAgain(s.Owner, s.Was, keyOf(s.Key), to)
		if err != nil {
			return members.Reseal{}, fmt.Errorf("encrypt the secret of %s %s with the new key: %w", s.Kind, s.Name, err)
		}
		all[i].Next = next
	}
	return members.Reseal{Key: to.ID(), Secrets: all}, nil
}
