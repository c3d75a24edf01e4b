// Package savefile lets a cluster's configuration survive the loss of every Raft log. It defines the
// backup file (docs/formats/backup.md) and the rules for starting a new log from it.
package savefile

import (
	"bytes"
	"compress/gzip"
	"crypto/rand"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"math"
	"time"

	"golang.org/x/crypto/argon2"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/seal"
)

const (
	magic = "BHCLSAVE"
	// Format is the version of the files that Encode writes. Format 1 encrypted only the keys.
	Format = 2

	frontLen = 32
	// maxState limits the size of the decompressed state.
	maxState = 1 << 30
	// MinPassphrase is the minimum length of a passphrase in bytes.
	MinPassphrase = 8
)

// Decode returns these errors.
var (
	ErrNotSaved   = errors.New("the file is not a cluster backup")
	ErrNewer      = errors.New("the backup was written by a newer release")
	ErrDamaged    = errors.New("the backup is damaged")
	ErrPassphrase = errors.New("the passphrase is wrong")
)

// ErrTooLarge is the error of Encode for a state that a restore could not read.
var ErrTooLarge = errors.New("the backup would be too large to restore")

// Head describes a saved cluster.
type Head struct {
	Cluster string    `json:"cluster"`
	UUID    string    `json:"uuid"`
	Node    string    `json:"node"` // the node that wrote the file
	Saved   time.Time `json:"saved"`
	Release string    `json:"release"`
	Index   uint64    `json:"index"` // Raft log index
	Life    uint64    `json:"life"`  // incarnation of the cluster
}

// KDFParams holds the Argon2id parameters that derive a key from the passphrase (RFC 9106).
type KDFParams struct {
	Salt    []byte `json:"salt"`
	Time    uint32 `json:"time"`
	Memory  uint32 `json:"memory_kib"`
	Threads uint8  `json:"threads"`
}

// Keys are the keys of the cluster.
type Keys struct {
	Authority    string   `json:"authority"`     // certificate, PEM
	AuthorityKey string   `json:"authority_key"` // PEM
	Trusted      string   `json:"trusted"`       // certificates of all trusted CAs, PEM
	Gossip       []byte   `json:"gossip"`
	Sealing      seal.Key `json:"sealing"`
}

// newKDFParams returns parameters that cost an attacker 64 MiB and about 100 ms per guess.
func newKDFParams() (KDFParams, error) {
	s := KDFParams{Salt: make([]byte, 16), Time: 3, Memory: 64 << 10, Threads: 4}
	if _, err := rand.Read(s.Salt); err != nil {
		return s, fmt.Errorf("generate a salt: %w", err)
	}
	return s, nil
}

// sane reports whether the parameters are in the range that a release would write. Those of a
// tampered file could exhaust the memory.
func (s KDFParams) sane() bool {
	return len(s.Salt) >= 16 && s.Time >= 1 && s.Time <= 64 && s.Memory >= 8<<10 && s.Memory <= 1<<20 && s.Threads >= 1
}

func (s KDFParams) key(passphrase string) seal.Key {
	return argon2.IDKey([]byte(passphrase), s.Salt, s.Time, s.Memory, s.Threads, seal.KeySize)
}

// owner binds the encrypted part of a file to all bytes before it.
func owner(before []byte) string {
	h := sha256.Sum256(before)
	return "saved cluster " + hex.EncodeToString(h[:])
}

// contents is the first line of the encrypted part. The state follows it.
type contents struct {
	Head Head `json:"head"`
	Keys Keys `json:"keys"`
}

// clearHead is the only part of a file that is not encrypted.
type clearHead struct {
	Stretch KDFParams `json:"stretch"`
}

// Encode returns a file that is encrypted with the passphrase. state is a snapshot
// (docs/formats/fsm.md). Encode returns ErrTooLarge instead of a file that could not be restored.
func Encode(h Head, k Keys, state []byte, passphrase string) ([]byte, error) {
	stretch, err := newKDFParams()
	if err != nil {
		return nil, err
	}
	head, err := json.Marshal(clearHead{stretch})
	if err != nil {
		return nil, fmt.Errorf("save the cluster: %w", err)
	}
	line, err := json.Marshal(contents{h, k})
	if err != nil {
		return nil, fmt.Errorf("save the cluster: %w", err)
	}
	if size := len(line) + 1 + len(state); size > maxState {
		return nil, fmt.Errorf("%w: the state has %d bytes, and the limit is %d MiB", ErrTooLarge, size, maxState>>20)
	}
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	_, err = io.Copy(z, io.MultiReader(bytes.NewReader(append(line, '\n')), bytes.NewReader(state)))
	if err = errors.Join(err, z.Close()); err != nil {
		return nil, fmt.Errorf("save the cluster: %w", err)
	}

	const overhead = 12 + 16 // the nonce and the tag of package seal
	if size := frontLen + len(head) + packed.Len() + overhead + sha256.Size; size > api.MaxSaved {
		return nil, fmt.Errorf("%w: the file would have %d bytes, and the limit is %d MiB", ErrTooLarge, size, api.MaxSaved>>20)
	}
	b := binary.BigEndian.AppendUint32([]byte(magic), Format)
	b = binary.BigEndian.AppendUint32(b, uint32(len(head)))
	b = binary.BigEndian.AppendUint64(b, 0) // only format 1 has a state outside the encrypted part
	b = binary.BigEndian.AppendUint32(b, uint32(packed.Len()+overhead))
	b = binary.BigEndian.AppendUint32(b, crc32.Checksum(b, castagnoli))
	b = append(b, head...)
	sealed, err := stretch.key(passphrase).Seal(owner(b), packed.Bytes(), rand.Reader)
	if err != nil {
		return nil, err
	}
	b = append(b, sealed...)
	sum := sha256.Sum256(b)
	return append(b, sum[:]...), nil
}

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// sections are the parts of a file whose checksums are correct.
type sections struct {
	format uint32
	head   []byte
	// clearState is the compressed state of format 1.
	clearState []byte
	// sealed is the encrypted part, and before has all bytes that precede it.
	before, sealed []byte
}

func damaged(format string, a ...any) error {
	return fmt.Errorf("%w: %s", ErrDamaged, fmt.Sprintf(format, a...))
}

// split verifies the version, the lengths and the checksums of a file.
func split(b []byte) (s sections, err error) {
	if !bytes.HasPrefix(b, []byte(magic)) {
		return s, fmt.Errorf("%w: the file signature is missing", ErrNotSaved)
	}
	if len(b) < frontLen || crc32.Checksum(b[:28], castagnoli) != binary.BigEndian.Uint32(b[28:]) {
		return s, damaged("the %d-byte header is truncated or has a wrong checksum", frontLen)
	}
	if s.format = binary.BigEndian.Uint32(b[8:]); s.format < 1 || s.format > Format {
		return s, fmt.Errorf("%w: it has format %d, and this release reads formats 1 to %d", ErrNewer, s.format, Format)
	}
	nh, ns, nk := uint64(binary.BigEndian.Uint32(b[12:])), binary.BigEndian.Uint64(b[16:]),
		uint64(binary.BigEndian.Uint32(b[24:]))
	if ns > math.MaxInt64 || frontLen+nh+ns+nk+sha256.Size != uint64(len(b)) {
		return s, damaged("the file has %d bytes, expected %d", len(b), frontLen+nh+ns+nk+sha256.Size)
	}
	end := len(b) - sha256.Size
	if sum := sha256.Sum256(b[:end]); !bytes.Equal(sum[:], b[end:]) {
		return s, damaged("checksum mismatch")
	}
	s.head, s.clearState = b[frontLen:frontLen+nh], b[frontLen+nh:frontLen+nh+ns]
	s.before, s.sealed = b[:frontLen+nh+ns], b[frontLen+nh+ns:end]
	return s, nil
}

// Decode verifies and decrypts a file of any format. Its errors wrap ErrNotSaved, ErrNewer,
// ErrDamaged or ErrPassphrase.
func Decode(b []byte, passphrase string) (h Head, k Keys, state []byte, err error) {
	s, err := split(b)
	if err != nil {
		return h, k, nil, err
	}
	var head struct {
		Head // of format 1
		clearHead
	}
	if err := json.Unmarshal(s.head, &head); err != nil {
		return h, k, nil, damaged("invalid header: %v", err)
	}
	if !head.Stretch.sane() {
		return h, k, nil, damaged("the key derivation parameters are out of range")
	}
	plain, err := head.Stretch.key(passphrase).Open(owner(s.before), s.sealed)
	if err != nil {
		return h, k, nil, ErrPassphrase
	}

	c := contents{Head: head.Head}
	var keysErr error
	if s.format == 1 {
		state, err = unpack(s.clearState)
		keysErr = json.Unmarshal(plain, &c.Keys)
	} else {
		plain, err = unpack(plain)
		plain, state, _ = bytes.Cut(plain, []byte("\n"))
		keysErr = json.Unmarshal(plain, &c)
	}
	switch {
	case err != nil:
		return h, k, nil, damaged("cannot decompress the cluster state: %v", err)
	case keysErr != nil: // the error text could quote a key
		return h, k, nil, damaged("cannot decode the keys")
	}
	return c.Head, c.Keys, state, nil
}

// unpack decompresses up to maxState bytes.
func unpack(packed []byte) ([]byte, error) {
	z, err := gzip.NewReader(bytes.NewReader(packed))
	if err != nil {
		return nil, err
	}
	b, err := io.ReadAll(io.LimitReader(z, maxState+1))
	if len(b) > maxState {
		return nil, fmt.Errorf("the data exceeds %d bytes", maxState)
	}
	return b, err
}
