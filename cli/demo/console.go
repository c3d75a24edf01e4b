package demo

import (
	"context"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/internal/system/run"
)

// printConsoleLink prints a link that opens the web console. The rest of the demo works without the
// console, so a failure is only reported.
func (d *Demo) printConsoleLink(ctx context.Context, socket string) {
	url, firstVisit, err := d.consoleLink(ctx, socket)
	if err != nil {
		d.printf("\nThe web console is not available: %v", err)
		return
	}
	d.printf("\nOpen the web console with this link, and accept its self-signed certificate.")
	if firstVisit {
		d.printf("The link works once, and lets you choose a user name and a password.")
	}
	fmt.Fprintln(d.Out, url)
}

// consoleLink returns a one-time link, or the console's address if a user already has a password.
func (d *Demo) consoleLink(ctx context.Context, socket string) (url string, oneTime bool, err error) {
	c := api.Dial(socket)
	defer c.Close()
	users, usersErr := api.Call(ctx, c, api.RouteListWebUsers, api.None{})
	status, statusErr := api.Call(ctx, c, api.RouteGetWebStatus, api.None{})
	if usersErr == nil && statusErr == nil && len(users.Items) > 0 {
		for _, console := range status.Consoles {
			if console.Online && console.Error == "" {
				return console.URL + "/", false, nil
			}
		}
	}
	r, err := run.Program{Args: []string{d.Clusteradm, "--socket", socket, "web", "link", "--valid", "1d", "-o", "json"},
		Combined: true, KeepLocale: true}.Run(ctx)
	if err != nil {
		return "", false, fmt.Errorf("clusteradm web link: %w: %s", err, strings.TrimSpace(r.Stdout))
	}
	var link api.WebLink
	if err := json.Unmarshal([]byte(r.Stdout), &link); err != nil {
		return "", false, fmt.Errorf("read the output of clusteradm web link: %w", err)
	}
	return link.URL, true, nil
}
