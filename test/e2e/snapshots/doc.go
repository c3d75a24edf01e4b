// Package snapshots tests snapshots, clones, backups and encryption on real clusters.
package snapshots
