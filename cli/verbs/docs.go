package verbs

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/cobra/doc"
)

func (a *app) docsCmd() *cobra.Command {
	gen := func(kind string, f func(root *cobra.Command, dir string) error) *cobra.Command {
		c := a.verb(kind+" DIR", "Write the reference as "+kind+" pages to DIR", nil)
		c.RunE = func(c *cobra.Command, args []string) error {
			if err := os.MkdirAll(args[0], 0o755); err != nil {
				return fmt.Errorf("docs %s: %w", kind, err)
			}
			root := c.Root()
			root.DisableAutoGenTag = true // omit the date, so that the pages are reproducible
			// The documented default of --socket must not depend on this user's environment.
			if f := root.PersistentFlags().Lookup("socket"); f != nil {
				f.DefValue = DefaultSocket
			}
			if err := f(root, args[0]); err != nil {
				return fmt.Errorf("docs %s: %w", kind, err)
			}
			fmt.Fprintf(a.Err, "wrote the reference to %s\n", args[0])
			return nil
		}
		c.ValidArgsFunction = nil
		return c
	}
	man := gen("man", func(root *cobra.Command, dir string) error {
		// The pages carry the date in $SOURCE_DATE_EPOCH, or today's date.
		if err := doc.GenManTree(root, &doc.GenManHeader{Section: "8", Source: "Blockhouse", Manual: "Blockhouse"},
			dir); err != nil {
			return err
		}
		return completeMan(root, filepath.Join(dir, "clusteradm.8"))
	})
	md := gen("md", func(root *cobra.Command, dir string) error { return doc.GenMarkdownTree(root, dir) })
	// The API reference is generated separately, because tools treat every page in the directory of
	// the command reference as the page of a command.
	web := gen("api", func(_ *cobra.Command, dir string) error {
		f, err := os.Create(filepath.Join(dir, "api.md"))
		if err != nil {
			return err
		}
		return errors.Join(writeAPI(f), f.Close())
	})
	return a.group(&cobra.Command{Use: "docs", Short: "Generate the reference pages", Hidden: true}, man, md, web)
}

// completeMan adds the sections that apply to all commands to the main man page.
func completeMan(root *cobra.Command, path string) error {
	page, err := os.ReadFile(path)
	if err != nil {
		return err
	}
	before, see, ok := strings.Cut(string(page), ".SH SEE ALSO\n")
	if !ok {
		return fmt.Errorf("%s has no SEE ALSO section", path)
	}
	var b strings.Builder
	b.WriteString(before)
	b.WriteString(".SH COMMANDS\n")
	for _, c := range root.Commands() {
		if c.IsAvailableCommand() {
			fmt.Fprintf(&b, ".TP\n.B %s\n%s\n", roff(c.Name()), roff(c.Short))
		}
	}
	b.WriteString(manTail)
	b.WriteString(see)
	return os.WriteFile(path, []byte(b.String()), 0o644)
}

// roff escapes hyphens so that they are not rendered as dashes, which break searching and pasting.
func roff(s string) string { return strings.ReplaceAll(s, "-", `\-`) }

const manTail = `.SH EXIT STATUS
.TP
.B 0
The command succeeded.
.TP
.B 1
Any other error occurred, or you answered "no" at a prompt.
.TP
.B 2
The command line is invalid. Nothing was changed.
.TP
.B 3
The object does not exist.
.TP
.B 4
The object already exists, or the request conflicts with the current state.
.TP
.B 5
The cluster has no quorum.
.TP
.B 6
The request timed out. The change may still have been made.
.TP
.B 7
Permission was denied.
.TP
.B 8
The daemon cannot be reached.
.TP
.B 9
The operation was refused because data could be lost.
.TP
.B 10
\fBnode drain\fR found that the node cannot be stopped safely.
.TP
.B 130
The command was interrupted.
.SH ENVIRONMENT
.TP
.B BLOCKHOUSE_SOCKET
The socket of clusterd. The default is \fI/run/blockhouse/clusterd.sock\fR.
.TP
.B BLOCKHOUSE_CHAP_SECRET_FILE
A file with the CHAP secret for \fBiscsi://\fIUSER\fB@\fIHOST\fB/\fIIQN\fB/\fILUN\fR.
.TP
.B NO_COLOR
If set, disables colored output.
.SH FILES
.TP
.I /run/blockhouse/clusterd.sock
The API socket of the local clusterd.
.TP
.I /usr/share/doc/blockhouse
The manual, with one page for each task.
.SH SEE ALSO
\fBclusterd\fP(8), \fBclusterd.toml\fP(5), \fBmkfs\-gfs\fP(8),
`
