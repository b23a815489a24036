//! The messages on the socket between lockkit and its supervisor.
//!
//! lockkit sends deadlines, and the supervisor sends [`Report`]s. Each message has 8 bytes and is
//! written with one call. The command line follows the first deadline. A change of the format
//! needs a new `PROTOCOL` in the supervisor, and must keep [`Report::Failed`], which refuses another.

use std::ffi::{OsStr, OsString};
use std::io::{self, IoSlice, IoSliceMut, Read};
use std::mem::MaybeUninit;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::ffi::OsStrExt;

use crate::BootInstant;
use rustix::io::{FdFlags, fcntl_setfd, retry_on_intr};
use rustix::net::{
    RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, SendAncillaryBuffer,
    SendAncillaryMessage, SendFlags, recvmsg, sendmsg,
};

pub(super) type Message = [u8; 8];

/// A message from the supervisor about the command.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Report {
    /// It was spawned with this process ID.
    Started(i32),
    /// Spawning it failed with this error number.
    Failed(i32),
    /// It was not spawned, because the first deadline had passed.
    Expired,
    /// It was suspended by this signal.
    Stopped(i32),
    /// It ended with this wait status, and has not been reaped.
    Exited(i32),
    /// Its descendants have exited too, as far as the system can track them.
    AllExited,
    /// Its witness has this process ID. This precedes `Started`, if there is a witness.
    Witness(i32),
}

impl Report {
    /// Returns `false` if the socket is full or closed.
    pub(super) fn send(self, socket: impl AsFd) -> bool {
        let (kind, value) = match self {
            Self::Started(pid) => (0, pid),
            Self::Failed(errno) => (1, errno),
            Self::Expired => (2, 0),
            Self::Stopped(signal) => (3, signal),
            Self::Exited(status) => (4, status),
            Self::AllExited => (5, 0),
            Self::Witness(pid) => (6, pid),
        };
        let [a, b, c, d] = value.to_ne_bytes();
        send(socket, [kind, 0, 0, 0, a, b, c, d])
    }

    pub(super) fn decode([kind, _, _, _, value @ ..]: Message) -> Option<Self> {
        let value = i32::from_ne_bytes(value);
        Some(match kind {
            0 => Self::Started(value),
            1 => Self::Failed(value),
            2 => Self::Expired,
            3 => Self::Stopped(value),
            4 => Self::Exited(value),
            5 => Self::AllExited,
            6 => Self::Witness(value),
            _ => return None,
        })
    }
}

fn send(socket: impl AsFd, message: Message) -> bool {
    retry_on_intr(|| rustix::io::write(&socket, &message)).is_ok()
}

/// Returns `false` if the socket is full or closed.
pub(super) fn send_deadline(socket: impl AsFd, deadline: BootInstant) -> bool {
    send(socket, deadline.as_nanos().to_ne_bytes())
}

pub(super) fn decode_deadline(message: Message) -> BootInstant {
    BootInstant::from_nanos(u64::from_ne_bytes(message))
}

/// Sends the first deadline, and standard input for the command. The socket takes its place in the
/// supervisor, because safe code cannot take ownership of any other inherited descriptor.
pub(super) fn send_first(socket: impl AsFd, deadline: BootInstant) -> io::Result<()> {
    let stdin = io::stdin();
    let descriptors = [stdin.as_fd()];
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    let message = deadline.as_nanos().to_ne_bytes();
    sendmsg(socket, &[IoSlice::new(&message)], &mut control, SendFlags::empty())?;
    Ok(())
}

/// Receives what [`send_first`] sent.
pub(super) fn receive_first(socket: impl AsFd) -> io::Result<(BootInstant, OwnedFd)> {
    let mut message = Message::default();
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut message)], &mut control, RecvFlags::empty())?;
    let stdin = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut descriptors) => descriptors.next(),
        _ => None,
    });
    // The kernel discards a descriptor that exceeds the receiver's limit.
    let stdin = stdin.ok_or(rustix::io::Errno::MFILE)?;
    fcntl_setfd(&stdin, FdFlags::CLOEXEC)?;
    Ok((decode_deadline(message), stdin))
}

/// Encodes a command line as its length and its words, which cannot contain the NUL between them.
pub(super) fn encode_command(command: &[OsString]) -> Vec<u8> {
    let words = command.iter().map(|word| word.as_bytes()).collect::<Vec<_>>().join(&0);
    [&(words.len() as u64).to_ne_bytes(), words.as_slice()].concat()
}

/// Reads the result of [`encode_command`].
pub(super) fn receive_command(mut socket: impl Read) -> io::Result<Vec<OsString>> {
    let mut length = Message::default();
    socket.read_exact(&mut length)?;
    let length = usize::try_from(u64::from_ne_bytes(length)).map_err(io::Error::other)?;
    let mut words = vec![0; length];
    socket.read_exact(&mut words)?;
    Ok(words.split(|byte| *byte == 0).map(|word| OsStr::from_bytes(word).to_owned()).collect())
}
