package testproc

import (
	"errors"
	"os"
	"path/filepath"
)

// ModuleRoot returns the directory of go.mod in the source tree that the test runs in.
func ModuleRoot() (string, error) {
	dir, err := os.Getwd()
	if err != nil {
		return "", err
	}
	for {
		if _, err := os.Stat(filepath.Join(dir, "go.mod")); err == nil {
			return dir, nil
		}
		up := filepath.Dir(dir)
		if up == dir {
			return "", errors.New("find the source tree: no go.mod in or above the working directory")
		}
		dir = up
	}
}
