import { pageHeader } from "./widgets.js";

export const locks = () => pageHeader({ title: "locks" });
