// Package fstab reads the table of filesystems that a host mounts at boot.
package fstab

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/blockhouse-san/blockhouse/internal/mount/mountopt"
)

// Entry is one line of the table.
type Entry struct {
	Source, Dir, Type string
	Options           []string
}

// Has reports whether the entry has an option.
func (e *Entry) Has(option string) bool { return slices.Contains(e.Options, option) }

// Read returns the entries of etc/fstab below root. A host without that file has none.
func Read(root string) (all []Entry) {
	table, _ := os.ReadFile(filepath.Join(root, "etc/fstab"))
	for line := range strings.Lines(string(table)) {
		fields := strings.Fields(line)
		if len(fields) < 3 || strings.HasPrefix(fields[0], "#") {
			continue
		}
		e := Entry{Source: unescape(fields[0]), Dir: filepath.Clean(unescape(fields[1])), Type: fields[2]}
		if len(fields) > 3 {
			e.Options = mountopt.Split(fields[3])
		}
		all = append(all, e)
	}
	return all
}

var octal = regexp.MustCompile(`\\[0-3][0-7][0-7]`)

// unescape replaces sequences such as \040 with the bytes that they stand for.
func unescape(field string) string {
	return octal.ReplaceAllStringFunc(field, func(code string) string {
		b, _ := strconv.ParseUint(code[1:], 8, 8) // the pattern matches only valid numbers
		return string([]byte{byte(b)})
	})
}
