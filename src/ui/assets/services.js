import { pageHeader } from "./widgets.js";

export const services = () => pageHeader({ title: "services" });
