fn main() -> Result<(), impl std::fmt::Debug> {
use dynkv_proto::{Frame, Get, Hops};

let get = Get { bucket: "carts".into(), key: "alice".into(), r: None, pr: None, timeout_ms: 5000, hops: Hops(0), trace: false };
let mut wire = bytes::BytesMut::new();
Frame::new(&get, bytes::Bytes::new()).write(1, &mut wire);
let (id, frame) = Frame::read(&mut wire, 1 << 20)?.expect("a whole frame was written");
assert_eq!((id, frame.message::<Get>()?), (1, get));
Ok::<(), dynkv_proto::DecodeError>(())
}
