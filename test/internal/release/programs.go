package release

import (
	"fmt"
	"os"
	"path/filepath"

	"github.com/blockhouse-san/blockhouse/internal/testkit/testproc"
)

// Programs returns the directory that Bin returns for a version, without assigning a tier.
func Programs(version string) (string, error) {
	root, err := testproc.ModuleRoot()
	if err != nil {
		return "", err
	}
	text, err := os.ReadFile(filepath.Join(root, "packaging", "releases"))
	if err != nil {
		return "", err
	}
	all, err := parse(string(text))
	if err != nil {
		return "", fmt.Errorf("read packaging/releases: %w", err)
	}
	for _, r := range all {
		if r.Version == version {
			return r.build(root)
		}
	}
	return "", fmt.Errorf("release %q not found in packaging/releases", version)
}
