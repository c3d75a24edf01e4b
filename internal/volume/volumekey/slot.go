package volumekey

import (
	"bytes"
	"crypto/rand"
	"encoding/binary"
	"fmt"
	"hash/crc32"
	"slices"

	"github.com/blockhouse-san/blockhouse/internal/seal"
)

// KeySize is the size of a replica's key in bytes.
const KeySize = 64

// The layout of a slot. This is format 1, which must not change.
const (
	slotSize   = 4096
	slotMagic  = "BHVKEY\x00\x01"
	masterAt   = 8
	secretAt   = 24
	sealedAt   = 40
	checksumAt = 132
)

var castagnoli = crc32.MakeTable(crc32.Castagnoli)

// slot is the decoded form of one of the two copies of a key in a key file.
type slot struct{ key, master, secret seal.Key }

func (s slot) sealingKey() seal.Key {
	return derive(slices.Concat(s.master, s.secret), "blockhouse replica key file")
}

func (s slot) encode(volume string) ([]byte, error) {
	sealed, err := s.sealingKey().Seal(volume, s.key, rand.Reader)
	if err != nil {
		return nil, err
	}
	b := make([]byte, slotSize)
	copy(b, slotMagic)
	copy(b[masterAt:], s.master.ID())
	copy(b[secretAt:], s.secret.ID())
	copy(b[sealedAt:], sealed)
	binary.BigEndian.PutUint32(b[checksumAt:], crc32.Checksum(b[:checksumAt], castagnoli))
	return b, nil
}

// decodeSlot opens the slot b, which has slotSize bytes.
func decodeSlot(b []byte, volume string, keys Keys) (s slot, err error) {
	if string(b[:masterAt]) != slotMagic ||
		binary.BigEndian.Uint32(b[checksumAt:]) != crc32.Checksum(b[:checksumAt], castagnoli) {
		return s, ErrDamaged
	}
	masterID, secretID := string(b[masterAt:secretAt]), string(bytes.TrimRight(b[secretAt:sealedAt], "\x00"))
	if s.master = find(keys.Masters, masterID); s.master == nil {
		return s, fmt.Errorf("%w (ID %q)", ErrNoMaster, masterID)
	}
	if s.secret = find(keys.Secrets, secretID); s.secret.ID() != secretID {
		return s, fmt.Errorf("%w (ID %q)", ErrNoSecret, secretID)
	}
	if s.key, err = s.sealingKey().Open(volume, b[sealedAt:checksumAt]); err != nil {
		return s, ErrDamaged
	}
	return s, nil
}
