package nas

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
)

// refuseLinks returns an error if an existing part of an absolute path is a symbolic link. The server
// runs as root, and an operator can write the volume, so a link must not lead it to the node's files.
func refuseLinks(paths ...string) error {
	for _, path := range paths {
		for ; path != filepath.Dir(path); path = filepath.Dir(path) {
			info, err := os.Lstat(path)
			if errors.Is(err, os.ErrNotExist) {
				continue
			} else if err != nil {
				return err
			}
			if info.Mode()&fs.ModeSymlink != 0 {
				return fmt.Errorf("%s is a symbolic link: remove it from the volume", path)
			}
		}
	}
	return nil
}

// refuseLinksBelow applies refuseLinks to a directory, if it exists, and to everything in it.
func refuseLinksBelow(dir string) error {
	return filepath.WalkDir(dir, func(path string, _ fs.DirEntry, err error) error {
		if err != nil && !errors.Is(err, os.ErrNotExist) {
			return err
		}
		return refuseLinks(path)
	})
}
