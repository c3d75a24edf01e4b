package pki

import (
	"crypto/sha256"
	"encoding/base32"
	"encoding/hex"
	"fmt"
	"io"
	"strings"
)

// Token is a join token. Its text is bh1-ID-SECRET-CAHASH in lower-case base32
// (RFC 4648 alphabet without padding): letters, digits and '-' only, so it
// survives shells, email and line-wrapping terminals.
//
//	ID       8 characters,  40 random bits, the key of the record
//	SECRET  26 characters, 128 random bits, known to the two ends only
//	CAHASH  52 characters, SHA-256 of the CA certificate's DER
type Token struct {
	ID     string
	secret [16]byte
	CAHash [sha256.Size]byte
}

var b32 = base32.NewEncoding("abcdefghijklmnopqrstuvwxyz234567").WithPadding(base32.NoPadding)

const tokenPrefix = "bh1"

// NewToken generates a token for the cluster with the given CA hash, reading random bytes from
// rand.
func NewToken(caHash [sha256.Size]byte, rand io.Reader) (Token, error) {
	var id [5]byte
	t := Token{CAHash: caHash}
	if _, err := io.ReadFull(rand, id[:]); err != nil {
		return Token{}, fmt.Errorf("generate token: %w", err)
	}
	if _, err := io.ReadFull(rand, t.secret[:]); err != nil {
		return Token{}, fmt.Errorf("generate token: %w", err)
	}
	t.ID = b32.EncodeToString(id[:])
	return t, nil
}

// Text returns the whole token, including the secret.
func (t Token) Text() string {
	return strings.Join([]string{tokenPrefix, t.ID, b32.EncodeToString(t.secret[:]), b32.EncodeToString(t.CAHash[:])}, "-")
}

// String returns the token without its secret, because tokens can end up in logs by accident.
func (t Token) String() string { return tokenPrefix + "-" + t.ID + "-…" }

// GoString hides the secret from %#v.
func (t Token) GoString() string { return t.String() }

// SecretSHA256 returns the hex-encoded SHA-256 of the secret. The cluster stores and compares only
// this hash (members.Token.SHA256, members.AddNode.Proof).
func (t Token) SecretSHA256() string {
	s := sha256.Sum256(t.secret[:])
	return hex.EncodeToString(s[:])
}

// ParseToken parses the text of a token. It ignores case and all whitespace, because a terminal or
// an e-mail may have wrapped the token. The error never contains the secret.
func ParseToken(s string) (Token, error) {
	s = strings.ToLower(strings.Join(strings.Fields(s), ""))
	p := strings.Split(s, "-")
	if len(p) != 4 || p[0] != tokenPrefix {
		return Token{}, fmt.Errorf("invalid join token (%d parts, %d characters): expected bh1-ID-SECRET-CAHASH; "+
			"copy the entire token that clusteradm token create printed", len(p), len(s))
	}
	t := Token{ID: p[1]}
	var id [5]byte
	for _, f := range []struct {
		what string
		text string
		dst  []byte
	}{{"id", p[1], id[:]}, {"secret", p[2], t.secret[:]}, {"CA hash", p[3], t.CAHash[:]}} {
		b, err := b32.DecodeString(f.text)
		// The re-encoding catches stray bits in the last character.
		if err != nil || len(b) != len(f.dst) || b32.EncodeToString(b) != f.text {
			why := "invalid character"
			if want := b32.EncodedLen(len(f.dst)); len(f.text) != want {
				why = fmt.Sprintf("%d characters, expected %d", len(f.text), want)
			}
			return Token{}, fmt.Errorf("invalid join token: the %s part is malformed (%s); "+
				"copy the entire token that clusteradm token create printed", f.what, why)
		}
		copy(f.dst, b)
	}
	return t, nil
}
