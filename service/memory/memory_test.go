package memory

import (
	"testing"

	"github.com/blockhouse-san/blockhouse/service/keep" //nolint:staticcheck // The deprecated package is under test.
)

// This file fails to compile if a part of the API of release 0.2.0 disappears or changes its type.
// tools/api/check cannot detect that here, because apidiff does not follow an alias into another
// package.

var (
	_ func(string) string                                  = Dir
	_ func(string, string) ([]string, error)               = Left
	_ func(string, string) (map[string]*keep.Local, error) = Read
	_ func(string, string, map[string]*keep.Local) error   = Write
)

func TestStateOfPackageKeepIsStored(t *testing.T) {
	dir := t.TempDir()
	if err := Write(dir, "boot", map[string]*keep.Local{"web": {Seq: 7}}); err != nil {
		t.Fatal(err)
	}
	if got, err := Read(dir, "boot"); err != nil || got["web"] == nil || got["web"].Seq != 7 {
		t.Errorf("Read returned %v, %v", got, err)
	}
}
