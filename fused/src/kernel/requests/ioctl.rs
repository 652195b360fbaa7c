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

//! The ioctls behind lsattr(1) and chattr(1).  No file has such attributes, and none can be set;
//! programs that copy them need to hear that there are none.

use fuser::Errno;

/// The type and number of a command.  The rest depends on the architecture.
const COMMAND_MASK: u32 = 0xffff;
const FS_IOC_GETFLAGS: u32 = 0x6601;
const FS_IOC_SETFLAGS: u32 = 0x6602;
const FS_IOC_FSGETXATTR: u32 = 0x581f;
const FS_IOC_FSSETXATTR: u32 = 0x5820;
/// As long as struct fsxattr, the largest result.
const NO_ATTRIBUTES: [u8; 28] = [0; 28];

/// The result of `command`, which has the argument `input` and returns `size` bytes.
pub(super) fn answer(command: u32, input: &[u8], size: u32) -> Result<&'static [u8], Errno> {
    match command & COMMAND_MASK {
        FS_IOC_GETFLAGS | FS_IOC_FSGETXATTR => {
            NO_ATTRIBUTES.get(..size as usize).ok_or(Errno::ENOTTY)
        }
        FS_IOC_SETFLAGS | FS_IOC_FSSETXATTR if input.iter().all(|byte| *byte == 0) => Ok(&[]),
        FS_IOC_SETFLAGS | FS_IOC_FSSETXATTR => Err(Errno::EOPNOTSUPP),
        _ => Err(Errno::ENOTTY),
    }
}
