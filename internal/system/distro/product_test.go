package distro

import (
	"io/fs"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// TestProductUsesThisPackage finds strings in product code that are right for only one family.
func TestProductUsesThisPackage(t *testing.T) {
	t.Parallel()
	specific := regexp.MustCompile(`(?m)^[^/\n]*"[^"\n]*(\b(apt|apt-get|dnf|yum) install|/etc/mysql|/etc/apache2|smbd\.service).*`)
	tree := os.DirFS("../../..")
	err := fs.WalkDir(tree, ".", func(path string, d fs.DirEntry, err error) error {
		switch {
		case err != nil:
			return err
		case d.IsDir() && slices.Contains([]string{".cache", ".git", "distro", "node_modules", "test"}, d.Name()):
			return fs.SkipDir
		case !strings.HasSuffix(path, ".go") || strings.HasSuffix(path, "_test.go"):
			return nil
		}
		text, err := fs.ReadFile(tree, path)
		if !strings.Contains(string(text), " install") && !strings.Contains(string(text), "/etc/") &&
			!strings.Contains(string(text), "smbd") {
			return err // the regular expression is slow
		}
		for _, line := range specific.FindAll(text, -1) {
			t.Errorf("%s: use package distro: %s", path, line)
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
}
