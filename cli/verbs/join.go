package verbs

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/files/textfile"
	"github.com/blockhouse-san/blockhouse/internal/text/advice"
)

func (a *app) joinCmd() *cobra.Command {
	var file string
	var q api.Join
	c := a.verb("join HOST:PORT", "Join this host to an existing cluster", func(ctx context.Context, _ []string) error {
		d, err := call(ctx, a, api.RouteJoin, q)
		if err != nil {
			return err
		}
		if err := a.printDone(d, "this host has joined the cluster"); err != nil {
			return err
		}
		a.warn(d.Warning)
		if a.format != "json" && a.format != "yaml" {
			fmt.Fprintln(a.Err, "to check the cluster, run: clusteradm status")
		}
		return nil
	})
	// Read the token before the verb runs, so that typing does not count against the timeout.
	send := c.RunE
	c.RunE = func(c *cobra.Command, args []string) (err error) {
		if q.Token, q.Address, err = a.joinInput(c.Context(), args[0], file); err != nil {
			return err
		}
		return send(c, args)
	}
	c.Long = `Join this host to an existing cluster. HOST:PORT is the API address of any
member, and the default port is 7420.

The host uses its address on the network of the cluster, unless listen.advertise
sets one. If the host and the cluster cannot reach each other there, nothing
changes, and the token stays valid.

To get a token, run "clusteradm token create" on a member. The command prompts
for the token on a terminal, or reads it from --token-file.

TOKEN@HOST:PORT is also accepted, but it exposes the token in the process list
and the shell history. Anyone who has the token can join the cluster.`
	c.Example = `  clusteradm join n1
  ssh n1 clusteradm token create -q | clusteradm join n1 --token-file -`
	c.Flags().StringVar(&file, "token-file", "", "read the token from this file (- is standard input)")
	return c
}

// joinInput returns the address in arg, and the token from arg, a file or a terminal prompt.
func (a *app) joinInput(ctx context.Context, arg, file string) (token, addr string, err error) {
	if token, addr, err = splitJoin(arg); err != nil {
		return "", "", err
	}
	terminal, _ := a.In.(*os.File)
	switch {
	case file != "" && token != "":
		return "", "", usagef("", "join: the token is given twice: use HOST:PORT without a token if you use --token-file")
	case file != "":
		token, err = a.readToken(file)
	case token != "":
	case terminal != nil && isTerminal(a.In):
		token, err = a.promptToken(ctx, terminal)
	default:
		err = usagef(advice.Run("join %s --token-file FILE", addr),
			"join: no token was given, and standard input is not a terminal")
	}
	return token, addr, err
}

// promptToken reads a token from a terminal. If the token was copied from a narrow window, it
// arrives as several lines, and the shell must not receive the later ones as commands.
func (a *app) promptToken(ctx context.Context, terminal *os.File) (string, error) {
	token, prompt := "", "token (from \"clusteradm token create\" on a member): "
	for {
		line, err := a.readHidden(ctx, terminal, prompt)
		if err != nil {
			return "", err
		}
		part := strings.Join(strings.Fields(line), "")
		token += part
		if part == "" || !strings.HasPrefix(strings.ToLower(token), "bh1-") || len(token) >= tokenLength {
			return token, nil
		}
		prompt = "the token is incomplete; rest of the token: "
	}
}

// tokenLength is the number of characters in a join token.
const tokenLength = 92

// apiPort is the port of a member's API unless its configuration file sets another.
const apiPort = "7420"

// splitJoin splits TOKEN@HOST[:PORT]. A token never contains "@". The error messages never include
// the token.
func splitJoin(s string) (token, addr string, err error) {
	s = strings.TrimSpace(s)
	token, addr, ok := strings.Cut(s, "@")
	addr = strings.TrimSpace(addr)
	if !ok {
		token, addr = "", s
	}
	if strings.HasPrefix(addr, "bh1-") {
		return "", "", usagef("clusteradm join --help",
			"join: the argument is a token, not an address: specify HOST:PORT of any member, and enter the token at the prompt")
	}
	host, port, err := net.SplitHostPort(addr)
	if err != nil {
		host, port = strings.Trim(addr, "[]"), apiPort // a host without a port, or an IPv6 address
		if strings.Contains(host, ":") && net.ParseIP(host) == nil {
			host = ""
		}
	}
	if host == "" || port == "" {
		return "", "", usagef("clusteradm join --help", "join: invalid address %q: must be HOST or HOST:PORT", addr)
	}
	return token, net.JoinHostPort(host, port), nil
}

func (a *app) readToken(file string) (string, error) {
	b, err := a.readInput(file, textfile.MaxSecret)
	if err != nil {
		return "", fileError("join: read the token", err)
	}
	text, err := textfile.Decode(b)
	if err != nil {
		return "", usagef("", "join: read the token: %s: %v", file, err)
	}
	tok := strings.TrimSpace(text)
	if tok == "" {
		return "", usagef("clusteradm token create", "join: no token in %s", file)
	}
	return tok, nil
}
