package pki

import (
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/files/durable"
)

// WriteFile is like durable.WriteFile, but also creates a missing directory with mode 0700.
func WriteFile(path string, data []byte, perm os.FileMode) error {
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		return err
	}
	return durable.WriteFile(path, data, perm)
}
