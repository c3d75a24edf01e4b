// Package memory is the former name of package statefile.
//
// Deprecated: Use github.com/blockhouse-san/blockhouse/service/statefile.
package memory

import (
	"github.com/blockhouse-san/blockhouse/service/reconcile"
	"github.com/blockhouse-san/blockhouse/service/statefile"
)

// Dir calls [statefile.Dir].
func Dir(runDir string) string {
	return statefile.Dir(runDir)
}

// Left calls [statefile.Left].
func Left(runDir, boot string) ([]string, error) {
	return statefile.Left(runDir, boot)
}

// Read calls [statefile.Read].
func Read(dir, boot string) (map[string]*reconcile.Local, error) {
	return statefile.Read(dir, boot)
}

// Write calls [statefile.Write].
func Write(dir, boot string, services map[string]*reconcile.Local) error {
	return statefile.Write(dir, boot, services)
}
