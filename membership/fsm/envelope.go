// A Raft log entry has the following layout (docs/formats/fsm.md). All integers are big-endian.
//
//	 0        1        2                 4                                8
//	+--------+--------+-----------------+--------------------------------+----
//	| machine| flags  | kind            | version                        | payload …
//	+--------+--------+-----------------+--------------------------------+----
//
//	flags bit 0  ignorable: a node that does not know the kind skips it
//	payload      JSON of the command, strict (unknown fields are an error)

package fsm

import (
	"bytes"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
)

// ID identifies a sub-machine. The numbers must never change. 7 is reserved for CLVM.
type ID uint8

// These are the IDs of the sub-machines.
const (
	Members   ID = 1
	Fence     ID = 2
	Storage   ID = 3
	PR        ID = 4
	Lockspace ID = 5
	Service   ID = 6
	CLVM      ID = 7
	Config    ID = 8
	Access    ID = 9
)

var idNames = map[ID]string{
	Members: "members", Fence: "fence", Storage: "storage", PR: "pr",
	Lockspace: "lockspace", Service: "service", CLVM: "clvm", Config: "config", Access: "access",
}

// String returns the sub-machine's name, or its number if the ID is unknown.
func (id ID) String() string {
	if s, ok := idNames[id]; ok {
		return s
	}
	return fmt.Sprintf("machine-%d", uint8(id))
}

// FlagIgnorable marks a command that nodes skip if they do not know it. Only commands without
// lasting state may carry the flag, because a skipped command is permanently missing from that
// node's state.
const FlagIgnorable uint8 = 1 << 0

const headerLen = 8

// Envelope is one decoded log entry.
type Envelope struct {
	Machine ID
	Flags   uint8
	Kind    uint16
	Version uint32
	Payload []byte
}

// Append appends the encoded envelope to b.
func (e Envelope) Append(b []byte) []byte {
	b = append(b, byte(e.Machine), e.Flags)
	b = binary.BigEndian.AppendUint16(b, e.Kind)
	b = binary.BigEndian.AppendUint32(b, e.Version)
	return append(b, e.Payload...)
}

// ParseEnvelope splits a log entry. Payload aliases b.
func ParseEnvelope(b []byte) (Envelope, error) {
	if len(b) < headerLen {
		return Envelope{}, fmt.Errorf("parse envelope: got %d bytes, but the header alone is %d bytes", len(b), headerLen)
	}
	e := Envelope{
		Machine: ID(b[0]),
		Flags:   b[1],
		Kind:    binary.BigEndian.Uint16(b[2:]),
		Version: binary.BigEndian.Uint32(b[4:]),
		Payload: b[headerLen:],
	}
	if e.Machine == 0 {
		return Envelope{}, errors.New("parse envelope: invalid state machine ID 0")
	}
	if e.Flags&^FlagIgnorable != 0 {
		return Envelope{}, fmt.Errorf("parse envelope: unknown flags %#02x", e.Flags)
	}
	return e, nil
}

// Command is a typed command of one sub-machine. The value itself is encoded into the log entry, so
// it must contain every timestamp and random value that is needed to apply it.
type Command interface {
	// FSMKind returns the command's sub-machine and kind, and the payload version that this value
	// represents.
	FSMKind() (machine ID, kind uint16, version uint32)
}

// Validator is implemented by commands that can be malformed. Validate sees
// only the command. It runs when the command is proposed and again when it is
// applied, so the rules of one version are frozen: stricter ones need a new
// version.
type Validator interface{ Validate() error }

// Encode returns the log entry for a command.
func Encode(c Command) ([]byte, error) {
	m, k, v := c.FSMKind()
	p, err := json.Marshal(c)
	if err != nil {
		return nil, fmt.Errorf("encode command %v/%d: %w", m, k, err)
	}
	return Envelope{Machine: m, Kind: k, Version: v, Payload: p}.Append(nil), nil
}

// DecodeStrict decodes exactly one JSON value into v: unknown fields, trailing
// data and an empty input are errors.
func DecodeStrict(b []byte, v any) error {
	d := json.NewDecoder(bytes.NewReader(b))
	d.DisallowUnknownFields()
	if err := d.Decode(v); err != nil {
		return err
	}
	if _, err := d.Token(); !errors.Is(err, io.EOF) {
		return errors.New("trailing data after the JSON value")
	}
	return nil
}
