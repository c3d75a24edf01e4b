package savefile

import (
	"os"
	"path/filepath"
)

// Within reports whether path is dir or lies below it, even through symbolic links.
func Within(path, dir string) bool {
	parent, err := os.Stat(dir)
	if err != nil {
		return false
	}
	if resolved, err := filepath.EvalSymlinks(path); err == nil {
		path = resolved
	}
	for ; ; path = filepath.Dir(path) {
		if info, err := os.Stat(path); err == nil && os.SameFile(info, parent) {
			return true
		}
		if path == filepath.Dir(path) {
			return false
		}
	}
}
