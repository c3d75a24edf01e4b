package verbs

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"runtime"
	"time"

	"github.com/spf13/cobra"

	"github.com/blockhouse-san/blockhouse/api"
	"github.com/blockhouse-san/blockhouse/cli/size"
	"github.com/blockhouse-san/blockhouse/cli/supportbundle"
	"github.com/blockhouse-san/blockhouse/internal/version"
)

func init() { noun((*app).supportBundleCmd) }

// bundleResult is the document of support-bundle.
type bundleResult struct {
	File    string   `json:"file"`
	Size    int      `json:"size"`              // bytes
	Missing []string `json:"missing,omitempty"` // the parts that could not be collected
}

func (a *app) supportBundleCmd() *cobra.Command {
	var (
		since  time.Duration
		config string
	)
	c := a.verb("support-bundle [FILE]", "Collect the cluster's state and this node's logs for a bug report", nil)
	c.Long = `Write a .tar.gz archive with the state of the cluster, and with this node's
events, metrics, logs, configuration, disks and network addresses. FILE defaults
to a new file in the current directory, and - is the standard output.

The archive contains names and addresses, but no secrets and no data of volumes.
The command also works while clusterd is down or has no quorum. The file
missing.txt in the archive lists the parts that could not be collected.

Logs are local to each node, so run the command on every affected node. With
--addr, the archive contains only what the API provides.`
	c.Example = "  clusteradm support-bundle\n  ssh san2 clusteradm support-bundle - > san2.tar.gz"
	c.ValidArgsFunction = nil
	c.Flags().DurationVar(&since, "since", 48*time.Hour, "include the logs of this period")
	c.Flags().StringVar(&config, "config", "/etc/blockhouse/clusterd.toml", "include this configuration file")
	c.RunE = func(c *cobra.Command, args []string) error {
		if since <= 0 {
			return usagef("", "support-bundle: invalid --since %s: must be greater than 0", since)
		}
		sources, err := a.bundleSources()
		if err != nil {
			return err
		}
		origin := "cluster"
		if a.addr == "" {
			sources = append(sources, supportbundle.Host(config, a.Now().Add(-since))...)
			if origin, err = os.Hostname(); err != nil {
				return fmt.Errorf("support-bundle: %w", err)
			}
		}
		dir := "blockhouse-" + origin + "-" + a.Now().UTC().Format("20060102-150405")
		file := dir + ".tar.gz"
		if len(args) > 0 {
			file = args[0]
		}
		return a.writeBundle(c.Context(), file, dir, sources)
	}
	return c
}

// bundleSources returns the parts of a support bundle that come from the API.
func (a *app) bundleSources() ([]supportbundle.Source, error) {
	client, err := a.client()
	if err != nil {
		return nil, err
	}
	return append(supportbundle.Cluster(client),
		supportbundle.Source{Name: "status.txt", Read: func(ctx context.Context) ([]byte, error) {
			st, err := api.Call(ctx, client, api.RouteGetStatus, api.None{})
			if err != nil {
				return nil, err
			}
			var text bytes.Buffer
			wide := *a
			wide.Out, wide.format = &text, "wide"
			wide.statusText(&text, st, "")
			return text.Bytes(), nil
		}},
		supportbundle.Source{Name: "version.txt", Read: func(context.Context) ([]byte, error) {
			return fmt.Appendf(nil, "clusteradm %s (%s)\n", version.String(), runtime.Version()), nil
		}}), nil
}

// writeBundle collects the sources into file, which must not exist, and reports the result.
func (a *app) writeBundle(ctx context.Context, file, dir string, sources []supportbundle.Source) (err error) {
	out, report := a.Out, a.Err
	if file != "-" {
		f, openErr := os.OpenFile(file, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if errors.Is(openErr, fs.ErrExist) {
			return api.Errorf(api.CodeExists, "clusteradm support-bundle", "support-bundle: %s already exists", file)
		} else if openErr != nil {
			return fileError("support-bundle", openErr)
		}
		defer func() {
			if err = errors.Join(err, f.Close()); err != nil {
				err = errors.Join(err, os.Remove(file))
			}
		}()
		out, report = f, a.Out
	} else if isTerminal(a.Out) {
		return usagef("clusteradm support-bundle", "support-bundle: the standard output is a terminal: redirect it, or name a file")
	}
	var archive bytes.Buffer
	missing, err := supportbundle.Write(ctx, &archive, dir, a.Now(), a.timeout, sources)
	if err == nil {
		_, err = out.Write(archive.Bytes())
	}
	if err != nil {
		return fmt.Errorf("support-bundle: %w", err)
	}
	switch a.format {
	case "json", "yaml":
		return a.writeObject(report, "SupportBundle", bundleResult{File: file, Size: archive.Len(), Missing: missing})
	case "name":
		fmt.Fprintln(report, clean(file))
	default:
		fmt.Fprintf(report, "wrote the support bundle to %s (%s)\n", clean(file), size.Format(int64(archive.Len())))
	}
	if len(missing) > 0 {
		a.warn(fmt.Sprintf("%d of %d parts could not be collected; %s in the archive gives the reasons",
			len(missing), len(sources), supportbundle.MissingFile))
	}
	return nil
}
