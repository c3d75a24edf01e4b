package layers

import (
	"io/fs"
	"os"
	"regexp"
	"strings"
	"testing"
)

var (
	spelledPath = regexp.MustCompile("[\"`]/v1/[^\"`]*")
	// workerPath matches the requests that exist only in the web worker, so package api does not declare them.
	workerPath  = regexp.MustCompile(`^./v1/web/(logout|unlock|touch|password|totp/\w+)$`)
	consoleCode = regexp.MustCompile(`^[^.]+\.tsx?$`) // generated files and tests have two dots
)

func TestTheConsoleSpellsNoPath(t *testing.T) {
	source, files := os.DirFS("../../webui/app"), 0
	err := fs.WalkDir(source, ".", func(name string, _ fs.DirEntry, err error) error {
		if err != nil || !consoleCode.MatchString(name) {
			return err
		}
		files++
		text, err := fs.ReadFile(source, name)
		for _, path := range spelledPath.FindAllString(string(text), -1) {
			if !workerPath.MatchString(path) {
				t.Errorf("webui/app/%s spells the path %s; import it from paths.gen.ts", name, strings.TrimLeft(path, "\"`"))
			}
		}
		return err
	})
	if err != nil || files == 0 {
		t.Fatalf("%d files were read: %v", files, err)
	}
}
