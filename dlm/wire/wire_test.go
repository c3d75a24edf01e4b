package wire

import (
	"bytes"
	"errors"
	"math"
	"reflect"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm/core"
)

// largest returns a message with the maximum value in every field.
func largest() *core.Message {
	return &core.Message{
		Type: core.MsgDone, Gen: math.MaxUint64, Since: math.MaxUint64, Node: math.MaxUint32, Lock: math.MaxUint64,
		Own: math.MaxUint64, Op: math.MaxUint32, Again: true, Client: math.MaxUint32, Flags: math.MaxUint32, Mode: core.EX,
		Held: core.EX, Queue: math.MaxUint8, State: math.MaxUint8, Status: math.MaxUint8, Marks: math.MaxUint8,
		Token: math.MaxUint64, Place: math.MaxUint64, Seq: math.MaxUint32, Begin: math.MaxUint64, End: math.MaxUint64,
		Name: bytes.Repeat([]byte{0}, core.MaxName), Value: bytes.Repeat([]byte{1}, core.MaxValue),
	}
}

func samples() []*core.Message {
	return []*core.Message{
		{Type: core.MsgDone, Gen: 7, Mode: core.None, Held: core.None},
		{
			Type: core.MsgRequest, Gen: 7, Own: 1<<32 | 5, Op: 1, Flags: core.ValBlk, Mode: core.PR, Held: core.None,
			Name: []byte("\x00a"),
		},
		largest(),
	}
}

func TestRoundTrip(t *testing.T) {
	var b []byte
	for _, m := range samples() {
		b = Append(b, m)
	}
	for i, want := range samples() {
		for cut := range len(Append(nil, want)) {
			if _, err := Decode(b[:cut], new(core.Message)); !errors.Is(err, ErrShort) {
				t.Fatalf("message %d, %d bytes of it: %v", i, cut, err)
			}
		}
		var got core.Message
		n, err := Decode(b, &got)
		if err != nil || n > MaxMessage || !reflect.DeepEqual(&got, want) {
			t.Fatalf("message %d: %d bytes, %v\n got %+v\nwant %+v", i, n, err, got, *want)
		}
		b = b[n:]
	}
	if len(b) > 0 {
		t.Errorf("%d bytes are left", len(b))
	}
}

// Every field that is added to core.Message must also be encoded, or it is lost in transit.
func TestEveryField(t *testing.T) {
	m := reflect.ValueOf(largest()).Elem()
	for i := range m.NumField() {
		if f := m.Type().Field(i).Name; m.Field(i).IsZero() && f != "From" && f != "To" && f != "Later" {
			t.Errorf("%s is in no message of this test", f)
		}
	}
}

// The encoding must be the same in every version.
func TestBytes(t *testing.T) {
	m := core.Message{Type: core.MsgRequest, Gen: 7, Own: 5, Op: 1, Mode: core.PR, Held: core.None, Name: []byte("ab")}
	got := Append(nil, &m)
	want := []byte{0x8b, 0, 4, 0xb1, 0x84, 0x10, 7, 5, 1, 4, 2, 'a', 'b'}
	if !bytes.Equal(got, want) {
		t.Errorf("got  %x\nwant %x", got, want)
	}
}

func TestDamaged(t *testing.T) {
	for name, b := range map[string][]byte{
		"too long":          {0xff, 0xff, 0x7f, 1},
		"an unknown field":  {5, 1, 0x80, 0x80, 0x80, 0x02},
		"a value missing":   {2, 1, 1},
		"bytes left":        {3, 1, 0, 0},
		"a mode of 300":     {5, 1, 0x80, 0x04, 0xac, 0x02},
		"a name of 9 bytes": {6, 1, 0x80, 0x80, 0x10, 9, 'a'},
		"nothing":           {0},
	} {
		if n, err := Decode(b, new(core.Message)); err == nil || errors.Is(err, ErrShort) {
			t.Errorf("%s: %d, %v", name, n, err)
		}
	}
}

func TestNoAllocations(t *testing.T) {
	m, got := largest(), new(core.Message)
	b := make([]byte, 0, MaxMessage)
	if n := testing.AllocsPerRun(1000, func() {
		b = Append(b[:0], m)
		if _, err := Decode(b, got); err != nil {
			t.Fatal(err)
		}
	}); n != 0 {
		t.Errorf("%v allocations a message", n)
	}
}

func FuzzDecode(f *testing.F) {
	for _, m := range samples() {
		f.Add(Append(nil, m))
	}
	f.Fuzz(func(t *testing.T, b []byte) {
		var m, again core.Message
		if _, err := Decode(b, &m); err != nil {
			return
		}
		if n, err := Decode(Append(nil, &m), &again); err != nil || n > MaxMessage {
			t.Fatalf("%+v: %d bytes, %v", m, n, err)
		}
	})
}
