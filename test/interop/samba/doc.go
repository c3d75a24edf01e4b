// Package samba tests the file server of a NAS service with Samba's own clients. The server runs on
// this machine, in its own namespaces and on XFS, because smbd is many times slower in a guest.
// test/lab covers what needs a guest's kernel: NFS, quotas and failover.
package samba
