package core

import (
	"errors"
	"testing"
)

func TestSpaces(t *testing.T) {
	var all Spaces
	for _, c := range []Config{{}, {Node: 1, ValueLen: 12}, {Node: 1, ValueLen: MaxValue + 8}} {
		if _, err := all.Open("fs", false, c); !errors.Is(err, ErrInvalid) {
			t.Errorf("%+v: %v", c, err)
		}
	}
	a, err := all.Open("fs", true, Config{Node: 1})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := all.Open("fs", true, Config{Node: 1}); !errors.Is(err, ErrExists) {
		t.Errorf("a second new one: %v", err)
	}
	if b, err := all.Open("fs", false, Config{Node: 1}); err != nil || a != b {
		t.Errorf("not the same one: %v", err)
	}

	if _, err := a.Lock(Request{Name: []byte("r"), Mode: PR}); err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		force Force
		want  error
	}{
		{IfUnused, nil}, // another user still has it open
		{IfUnused, ErrBusy},
		{IfNotOurs, ErrBusy},
		{Regardless, nil},
		{Regardless, ErrNotFound},
	} {
		if err := all.Close("fs", c.force); !errors.Is(err, c.want) {
			t.Errorf("close with %d: %v, want %v", c.force, err, c.want)
		}
	}
}
