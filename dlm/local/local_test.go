package local_test

import (
	"bufio"
	"bytes"
	"reflect"
	"slices"
	"testing"

	"github.com/blockhouse-san/blockhouse/dlm/local"
)

var full = local.Frame{
	Type: local.Reply, Seq: 1, Space: 2, Lock: 3, Mode: 4, Flags: 5, Status: 6, Marks: 7, Token: 1 << 60, Number: 9,
	Begin: 10, End: 11, Name: "jobs", Owner: "lvm", Note: "host a", Text: "why", Value: []byte{0, 1}, Has: true,
}

func TestFrameRoundTrip(t *testing.T) {
	large := full
	large.Value = make([]byte, 100_000)
	var b []byte
	all := []local.Frame{full, {Type: local.Hello}, large}
	for i := range all {
		b = local.Append(b, &all[i])
	}
	r := bufio.NewReader(bytes.NewReader(b))
	for _, want := range all {
		if got, err := local.Read(r, nil); err != nil || !reflect.DeepEqual(got, want) {
			t.Fatalf("%+v came back as %+v: %v", want, got, err)
		}
	}
}

// A newer version sends more fields, and an older version sends fewer.
func TestFramesOfOtherVersionsAreRead(t *testing.T) {
	b := local.Append(nil, &full)[4:]
	if got, err := local.Decode(append(bytes.Clone(b), 3, 'n', 'e', 'w'), nil); err != nil || !reflect.DeepEqual(got, full) {
		t.Errorf("a frame with more reads as %+v: %v", got, err)
	}
	if got, err := local.Decode([]byte{b[0], 1, 7}, nil); err != nil || got.Type != full.Type || got.Seq != 7 ||
		got.Name != "" {
		t.Errorf("a frame with less reads as %+v: %v", got, err)
	}
	at := bytes.Index(b, []byte("\x04jobs"))
	more := slices.Concat([]byte{b[0], b[1] + 1}, b[2:at], []byte{99}, b[at:])
	if got, err := local.Decode(more, nil); err != nil || !reflect.DeepEqual(got, full) {
		t.Errorf("a frame with another number reads as %+v: %v", got, err)
	}
	if _, err := local.Decode(b[:len(b)-1], nil); err == nil {
		t.Error("a frame that is cut off is read")
	}
}

func FuzzDecode(f *testing.F) {
	f.Add(local.Append(nil, &full)[4:])
	f.Fuzz(func(t *testing.T, b []byte) {
		one, err := local.Decode(b, new(local.Names))
		if err != nil {
			return
		}
		if two, err := local.Decode(local.Append(nil, &one)[4:], nil); err != nil || !reflect.DeepEqual(one, two) {
			t.Fatalf("%+v came back as %+v: %v", one, two, err)
		}
	})
}
