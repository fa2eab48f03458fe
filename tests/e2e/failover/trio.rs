//! Three members with relays between them, so that one can be cut off while its clients still reach it.

use corestone_client::{Client, Options};
use kit::process::Member;
use kit::relay::{ALL, Flow, Relay};

use crate::support::{connect, member_of, options, unstarted};

pub struct Trio {
    pub members: [Member; 3],
    pub ids: Vec<u64>,
    pub relays: [Relay; 3],
}

impl Trio {
    pub async fn start() -> Trio {
        Trio::start_with(&[]).await
    }

    pub async fn start_with(flags: &[&str]) -> Trio {
        let mut members = [(); 3].map(|()| unstarted(flags));
        let relays = members.each_ref().map(|member| Relay::to(&member.peer_url()));
        let url = |number: usize| format!("http://{}", relays[number].address);
        let initial = [0, 1, 2].map(|number| format!("m{number}={}", url(number))).join(",");
        for (number, member) in members.iter_mut().enumerate() {
            member.set_name(&format!("m{number}"));
            member.add_flag(&format!("--initial-advertise-peer-urls={}", url(number)));
            member.set_initial_cluster(&initial, false);
            member.spawn();
        }
        let mut ids = Vec::new();
        for member in &mut members {
            member.wait_until_ready().unwrap();
            ids.push(member_of(&connect(options([&*member])).await).await);
        }
        Trio { members, ids, relays }
    }

    /// All endpoints, beginning with that of `first`.
    pub fn options(&self, first: usize) -> Options {
        options([0, 1, 2].map(|step| &self.members[(first + step) % 3]))
    }

    /// The leader of the client's shard, and then the followers.
    pub async fn roles(&self, client: &Client) -> [usize; 3] {
        let leader = client.status().await.unwrap().leader;
        let leader = self.ids.iter().position(|id| *id == leader).unwrap();
        [0, 1, 2].map(|step| (leader + step) % 3)
    }

    /// `None` ends the partition.
    pub fn cut_off(&self, member: Option<usize>) {
        for (number, relay) in self.relays.iter().enumerate() {
            relay.with(|state| {
                state.held = [if member == Some(number) { ALL } else { 0 }; 2];
                state.dialer_flow = member.map(|member| (self.ids[member], Flow::Cut));
            });
        }
    }
}
