// Copyright (c) 2026 The dfsd authors
//
// Permission to use, copy, modify, and distribute this software for any
// purpose with or without fee is hereby granted, provided that the above
// copyright notice and this permission notice appear in all copies.
//
// THE SOFTWARE IS PROVIDED "AS IS" AND THE AUTHOR DISCLAIMS ALL WARRANTIES
// WITH REGARD TO THIS SOFTWARE INCLUDING ALL IMPLIED WARRANTIES OF
// MERCHANTABILITY AND FITNESS. IN NO EVENT SHALL THE AUTHOR BE LIABLE FOR
// ANY SPECIAL, DIRECT, INDIRECT, OR CONSEQUENTIAL DAMAGES OR ANY DAMAGES
// WHATSOEVER RESULTING FROM LOSS OF USE, DATA OR PROFITS, WHETHER IN AN
// ACTION OF CONTRACT, NEGLIGENCE OR OTHER TORTIOUS ACTION, ARISING OUT OF
// OR IN CONNECTION WITH THE USE OR PERFORMANCE OF THIS SOFTWARE.

//! The kind of a client, and what follows from it.  It is a value, so that tests on Linux can run
//! the code for OpenBSD.

use common::msg::{Kernel, MountKey};
use tokio::sync::OwnedSemaphorePermit;

/// What is at the other end of a connection.
pub(super) enum ClientKind {
    Fused(MountKey, Kernel),
    Dfsctl {
        /// Counts it against the limit on such clients.
        _slot: OwnedSemaphorePermit,
    },
}

impl ClientKind {
    /// The kernel mount that the client serves, if any.
    pub fn key(&self) -> Option<MountKey> {
        match self {
            ClientKind::Fused(key, _) => Some(*key),
            ClientKind::Dfsctl { .. } => None,
        }
    }

    pub fn is_dfsctl(&self) -> bool {
        matches!(self, ClientKind::Dfsctl { .. })
    }

    /// Whether the client sends dependent mutations without waiting for replies, so that they must
    /// be proposed in order.
    pub fn is_pipelined(&self) -> bool {
        self.is_dfsctl()
    }

    /// Whether the client's kernel caches names and attributes.
    pub fn caches_names(&self) -> bool {
        matches!(self, ClientKind::Fused(_, Kernel::Linux))
    }

    /// Whether ownership, the sticky bit and the set-group-ID bit are checked before a request
    /// arrives.  OpenBSD leaves them to dfsd.  dfsctl acts as root, which passes all these checks.
    pub fn kernel_checks(&self) -> bool {
        match self {
            ClientKind::Fused(_, Kernel::Linux) | ClientKind::Dfsctl { .. } => true,
            ClientKind::Fused(_, Kernel::OpenBsd) => false,
        }
    }
}
