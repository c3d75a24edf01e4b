package verbs

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/google/uuid"
	"github.com/spf13/cobra"
	"golang.org/x/sys/unix"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func accountView() view[api.Account] {
	return view[api.Account]{
		kind: "Account",
		name: func(c api.Account) string { return c.Name },
		cols: []col[api.Account]{
			{head: "NAME", cell: func(c api.Account) string { return c.Name }},
			{head: "BOUND TO", cell: func(c api.Account) string {
				var s []string
				for _, b := range c.Bindings {
					t := b.Target
					if b.Direction == "outgoing" {
						t += " (outgoing)"
					}
					s = append(s, t)
				}
				return join(s)
			}},
		},
	}
}

// readSecret reads a secret from a file, from standard input ("-"), or from a terminal with echo
// off. A secret is never taken from the command line, where every user of the host could read it.
func (a *app) readSecret(ctx context.Context, cmd, file string) (string, error) {
	if file != "" && file != "-" {
		b, err := textfile.ReadFile(file, textfile.MaxSecret)
		if err != nil {
			return "", fileError(cmd, err)
		}
		return oneLine(cmd, b)
	}
	if f, ok := a.In.(*os.File); ok && file == "" && isTerminal(a.In) {
		first, err := a.readHidden(ctx, f, "secret: ")
		if err != nil {
			return "", err
		}
		again, err := a.readHidden(ctx, f, "repeat the secret: ")
		if err != nil {
			return "", err
		}
		if first != again {
			return "", usagef("", "%s: the two entries do not match", cmd)
		}
		return first, nil
	}
	b, err := textfile.ReadAll(a.In, standardInput, textfile.MaxSecret)
	if err != nil {
		return "", fileError(cmd, err)
	}
	return oneLine(cmd, b)
}

func oneLine(cmd string, b []byte) (string, error) {
	b, err := textfile.Line(b)
	if err != nil || len(b) == 0 {
		return "", usagef(advice.Run("%s --help", cmd),
			"%s: no valid secret or passphrase was given: it must be a single non-empty line", cmd)
	}
	return string(b), nil
}

// readHidden reads a line from a terminal with echo turned off. It does not use term.ReadPassword,
// which cannot be canceled and would leave echo off after an interrupt.
func (a *app) readHidden(ctx context.Context, f *os.File, prompt string) (string, error) {
	old, err := unix.IoctlGetTermios(int(f.Fd()), unix.TCGETS)
	if err != nil {
		return "", fmt.Errorf("read a secret: %w", err)
	}
	quiet := *old
	quiet.Lflag &^= unix.ECHO
	if err := unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, &quiet); err != nil {
		return "", fmt.Errorf("read a secret: %w", err)
	}
	defer func() {
		_ = unix.IoctlSetTermios(int(f.Fd()), unix.TCSETS, old) // fails only if the terminal is gone
		fmt.Fprintln(a.Err)
	}()
	fmt.Fprint(a.Err, prompt)
	line, err := readLine(ctx, f)
	if ctx.Err() != nil {
		return "", ctx.Err()
	}
	if err != nil && line == "" {
		return "", usagef("", "no secret was entered")
	}
	return strings.TrimSuffix(line, "\r"), nil
}

func (a *app) accountCmd() *cobra.Command {
	var (
		file     string
		outgoing bool
		force    bool
	)
	accounts := complete(a, api.RouteListAccounts, func(c api.Account) string { return c.Name })
	create := a.verb("create NAME", "Create a CHAP account", func(ctx context.Context, args []string) error {
		s, err := a.readSecret(ctx, "account create", file)
		if err != nil {
			return err
		}
		c, err := call(ctx, a, api.RouteCreateAccount,
			api.AccountCreate{Name: args[0], Secret: s, RequestID: uuid.NewString()})
		if err != nil {
			return err
		}
		a.warn(c.Warning)
		return printOne(a, c, accountView())
	})
	create.Long = `Create a CHAP account (RFC 7143, section 12.1.3). The secret is read from
--secret-file or from standard input. On a terminal, the command prompts for it
twice. The secret cannot be given on the command line, and no command shows it
again. A length of 12 to 16 bytes is recommended.`
	create.Flags().StringVar(&file, "secret-file", "", "read the secret from this file (- is standard input)")

	change := func(use, short string, remove bool) *cobra.Command {
		c := a.verb(use, short, func(ctx context.Context, args []string) error {
			c, err := call(ctx, a, api.RouteBindAccount,
				api.AccountBind{Account: args[0], Target: args[1], Outgoing: outgoing, Remove: remove, Force: force})
			if err != nil {
				return err
			}
			a.warn(c.Warning)
			return printOne(a, c, accountView())
		})
		c.Flags().BoolVar(&outgoing, "outgoing", false,
			"select the outgoing binding, with which the target authenticates to initiators (mutual CHAP)")
		c.ValidArgsFunction = func(c *cobra.Command, args []string, word string) ([]string, cobra.ShellCompDirective) {
			if len(args) == 0 {
				return accounts(c, args, word)
			}
			return complete(a, api.RouteListTargets, func(t api.Target) string { return t.IQN })(c, args[1:], word)
		}
		return c
	}
	bind := change("bind NAME TARGET", "Allow a CHAP account to log in to a target", false)
	bind.Long = `Allow a CHAP account to log in to TARGET. Once an incoming account is bound to a
target, the target requires CHAP. Binding the first account is therefore refused
while a host is logged in without CHAP.

With --outgoing, the target uses the account to authenticate itself to
initiators (mutual CHAP). Use "discovery" as TARGET to bind the account to
discovery sessions.`
	bind.Flags().BoolVar(&force, "force", false, "bind the account even if that closes the sessions of hosts")
	unbind := change("unbind NAME TARGET", "Remove a CHAP account from a target", true)
	unbind.Long = `Remove a CHAP account from TARGET, and close the sessions that use it. Without
its last incoming account, the target no longer requires CHAP, and the command
warns who can log in now.`

	del := a.verb("delete NAME", "Delete a CHAP account and its bindings", func(ctx context.Context, args []string) error {
		if err := a.confirm(ctx, "delete account "+args[0]); err != nil {
			return err
		}
		d, err := call(ctx, a, api.RouteDeleteAccount, api.AccountDelete{Name: args[0], Force: force})
		if err != nil {
			return err
		}
		a.warn(d.Warning)
		return a.printDone(d, "account "+args[0]+" is deleted")
	})
	del.Flags().BoolVar(&force, "force", false, "delete the account even if this leaves a target without CHAP authentication")
	del.ValidArgsFunction = accounts
	list := a.listVerb("list", "List the CHAP accounts", func(ctx context.Context, _ []string) error {
		l, err := getList(ctx, a, api.RouteListAccounts)
		if err != nil {
			return err
		}
		return printList(a, l, accountView())
	})
	return a.group(&cobra.Command{Use: "account", Short: "Manage CHAP accounts"}, create, bind, unbind,
		del, list)
}
