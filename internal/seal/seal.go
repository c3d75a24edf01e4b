// Package seal encrypts small secrets for storage in replicated records. It uses AES-256-GCM (NIST
// SP 800-38D) with a key that the nodes of one cluster share.
//
//	 0          12                     n-16        n
//	+----------+----------------------+-----------+
//	| nonce    | ciphertext           | tag       |
//	+----------+----------------------+-----------+
//
// The layout is frozen. The owner of a secret is authenticated as additional data, so that a secret
// cannot be moved from one record to another. In the Raft log, the owner is the name of an account,
// fence-device/NAME for the secret options of a fence device, node/NAME/INCARNATION for the login
// secret of a node's own initiator, service/NAME for the secret parameters of a service,
// quorum.arbiter, or the key of a setting that starts with "sealed.".
package seal

import (
	"crypto/aes"
	"crypto/cipher"
	"crypto/sha256"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
)

// KeySize is the length of a key in bytes.
const KeySize = 32

// Key is the sealing key that the nodes of a cluster share. It is hidden when it is printed.
type Key []byte

// String hides the key.
func (Key) String() string { return "(hidden)" }

// GoString hides the key.
func (Key) GoString() string { return "(hidden)" }

// New generates a key from the random source r.
func New(r io.Reader) (Key, error) {
	k := make(Key, KeySize)
	if _, err := io.ReadFull(r, k); err != nil {
		return nil, fmt.Errorf("generate an encryption key for secrets: %w", err)
	}
	return k, nil
}

// ID returns an identifier that does not reveal the key: 16 hex digits of a hash. It returns "" for
// an empty key.
func (k Key) ID() string {
	if len(k) == 0 {
		return ""
	}
	h := sha256.Sum256(append([]byte("blockhouse sealing key\x00"), k...))
	return hex.EncodeToString(h[:8])
}

// ErrOpen means that a sealed secret has a different key or owner, or is damaged.
var ErrOpen = errors.New("the secret cannot be decrypted with this key")

func (k Key) aead() (cipher.AEAD, error) {
	if len(k) != KeySize {
		return nil, fmt.Errorf("invalid encryption key: got %d bytes, expected %d", len(k), KeySize)
	}
	b, err := aes.NewCipher(k)
	if err != nil {
		return nil, fmt.Errorf("invalid encryption key: %w", err)
	}
	return cipher.NewGCM(b)
}

// Seal encrypts secret for owner, with a nonce read from r.
func (k Key) Seal(owner string, secret []byte, r io.Reader) ([]byte, error) {
	a, err := k.aead()
	if err != nil {
		return nil, err
	}
	nonce := make([]byte, a.NonceSize(), a.NonceSize()+len(secret)+a.Overhead())
	if _, err := io.ReadFull(r, nonce); err != nil {
		return nil, fmt.Errorf("encrypt a secret: %w", err)
	}
	return a.Seal(nonce, nonce, secret, []byte(owner)), nil
}

// Open decrypts a secret of owner. It returns ErrOpen if authentication fails.
func (k Key) Open(owner string, sealed []byte) ([]byte, error) {
	a, err := k.aead()
	if err != nil {
		return nil, err
	}
	if len(sealed) < a.NonceSize()+a.Overhead() {
		return nil, ErrOpen
	}
	b, err := a.Open(nil, sealed[:a.NonceSize()], sealed[a.NonceSize():], []byte(owner))
	if err != nil {
		return nil, ErrOpen
	}
	return b, nil
}
