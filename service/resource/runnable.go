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

// unrunError is the failure of a start that never ran.
type unrunError struct{ error }

func (e unrunError) Unwrap() error { return hardError(e) }

// runnable says why a script or an agent cannot be executed; nil: nothing is known against it. Exit 126 or 127 does
// not tell that: a script that has done half of its work ends so, too.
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
		return fmt.Errorf("it is no plain file (%v)", st.Mode())
	}
	if err := unix.Access(file, unix.X_OK); err != nil {
		return fmt.Errorf("%w (mode %o): it needs chmod +x, and a mount without noexec", err, st.Mode().Perm())
	}
	return nil
}

// interpreter are the words behind #!, as the kernel reads them: a carriage return is a part of the last one.
func interpreter(file string) []string {
	f, err := os.Open(file)
	if err != nil {
		return nil // a program need not be readable
	}
	defer f.Close()
	head, _ := io.ReadAll(io.LimitReader(f, 256)) // what cannot be read names none
	line, _, whole := strings.Cut(string(head), "\n")
	line, ok := strings.CutPrefix(line, "#!")
	if !ok || !whole {
		return nil
	}
	return strings.FieldsFunc(line, func(r rune) bool { return r == ' ' || r == '\t' })
}

// cannotRun tells whether a resource is a script or an agent that cannot be executed.
func (m *Machine) cannotRun(r placed) bool {
	if a, ok := agentOf(r.Type); ok {
		return runnable(a.file(m)) != nil
	}
	return r.Type == "script" && runnable(r.Params["path"]) != nil
}
