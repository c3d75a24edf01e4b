package resource

import (
	"fmt"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"

	"golang.org/x/sys/unix"
)

// notRunError is the failure of a start that never ran.
type notRunError struct{ error }

func (e notRunError) Unwrap() error { return hardError(e) }

// runnable returns an error if a script or agent is known not to be executable. Exit code 126 or
// 127 does not prove this, because a script can also exit with these codes after doing half of its
// work.
func runnable(file string) error {
	if _, err := os.Stat(file); err != nil {
		return err
	}
	if err := executable(file); err != nil {
		return fmt.Errorf("%s cannot be executed: %w", file, err)
	}
	w := interpreter(file)
	if len(w) == 0 {
		return nil
	}
	if err := executable(filepath.Join("/", w[0])); err != nil {
		return fmt.Errorf("%s cannot be executed: its interpreter %q: %w", file, w[0], err)
	}
	if filepath.Base(w[0]) == "env" && len(w) == 2 && w[1][0] != '-' && !strings.ContainsAny(w[1], "=/") {
		has := func(dir string) bool { return executable(filepath.Join(dir, w[1])) == nil }
		if !slices.ContainsFunc(filepath.SplitList(path), has) {
			return fmt.Errorf("%s cannot be executed: its interpreter %q is not in %s", file, w[1], path)
		}
	}
	return nil
}

func executable(file string) error {
	st, err := os.Stat(file)
	switch {
	case err != nil:
		return err
	case st.IsDir():
		return unix.EISDIR
	case !st.Mode().IsRegular():
		return fmt.Errorf("not a regular file (%v)", st.Mode())
	}
	if err := unix.Access(file, unix.X_OK); err != nil {
		return fmt.Errorf("%w (mode %o): the file must be executable (chmod +x) and on a filesystem that is not "+
			"mounted noexec", err, st.Mode().Perm())
	}
	return nil
}

// interpreter returns the words after #! as the kernel parses them, so a carriage return is part of
// the last word.
func interpreter(file string) []string {
	f, err := os.Open(file)
	if err != nil {
		return nil // a binary need not be readable
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 256)) // an unreadable file has no interpreter
	line, _, whole := strings.Cut(string(head), "\n")
	line, ok := strings.CutPrefix(line, "#!")
	if !ok || !whole {
		return nil
	}
	return strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
}

// cannotRun reports whether a resource is a script or an agent that cannot be executed.
func (m *Machine) cannotRun(r placed) bool {
	if a, ok := agentOf(r.Type); ok {
		return runnable(a.file(m)) != nil
	}
	return r.Type == "script" && runnable(r.Params["path"]) != nil
}
